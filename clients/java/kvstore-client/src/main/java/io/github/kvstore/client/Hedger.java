package io.github.kvstore.client;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;

/**
 * Finds another node for the attempts whose own node has gone silent. See "Hedging" in
 * clients/SPECIFICATION.md. One timer serves all attempts, because the timer's queue has a lock.
 */
final class Hedger {
  /** How long an attempt waits before each probe of its node. */
  private static final long PROBE_DELAY = TimeUnit.MILLISECONDS.toNanos(300);

  /** How much earlier than the other nodes the attempt's node gets its health check. */
  private static final long HEAD_START = TimeUnit.MILLISECONDS.toNanos(400);

  /** How long a client sends no hedge after one was needless. */
  private static final long PAUSE = TimeUnit.SECONDS.toNanos(5);

  private static final long SWEEP_INTERVAL = TimeUnit.MILLISECONDS.toNanos(50);

  /** An attempt without a response. */
  interface Wait {
    Node node();

    boolean isOver();

    /** Sends a duplicate. After a retryable error, the attempt calls {@link Hedger#watch} again. */
    void hedge(Node substitute);
  }

  private final Transport transport;

  /** The time of each attempt's next probe, as a value of {@link System#nanoTime}. */
  private final Map<Wait, Long> waits = new ConcurrentHashMap<>();

  /** The running probe of each node, which all of its attempts share. */
  private final Map<Node, CompletableFuture<Node>> probes = new ConcurrentHashMap<>();

  private final AtomicBoolean sweeping = new AtomicBoolean();
  private volatile long pausedUntil = System.nanoTime();

  Hedger(Transport transport) {
    this.transport = transport;
  }

  /** Probes the node of {@code wait} after a delay, unless {@link #forget} comes first. */
  void watch(Wait wait) {
    if (transport.endpoints().size() > 1 || transport.router().nodeCount() > 1) {
      waits.put(wait, System.nanoTime() + PROBE_DELAY);
      scheduleSweep();
    }
  }

  void forget(Wait wait) {
    waits.remove(wait);
  }

  /** Records that an attempt has succeeded before its hedge. */
  void pause() {
    pausedUntil = System.nanoTime() + PAUSE;
  }

  private void scheduleSweep() {
    if (!sweeping.get() && sweeping.compareAndSet(false, true)) {
      Threads.schedule(this::sweep, SWEEP_INTERVAL);
    }
  }

  private void sweep() {
    long now = System.nanoTime();
    waits.keySet().removeIf(Wait::isOver);
    waits.forEach((wait, due) -> {
      if (now - due >= 0 && now - pausedUntil >= 0 && waits.remove(wait, due)) {
        substituteFor(wait.node()).thenAccept(node -> hedgeOrWatch(wait, node));
      }
    });

    sweeping.set(false);
    if (!waits.isEmpty() && !transport.isClosed()) {
      scheduleSweep();
    }
  }

  private void hedgeOrWatch(Wait wait, Node substitute) {
    if (substitute == null) {
      watch(wait);
    } else {
      wait.hedge(substitute);
    }
  }

  /** Completes with another node if {@code node} is silent, and otherwise with null. */
  private CompletableFuture<Node> substituteFor(Node node) {
    var probe = new CompletableFuture<Node>();
    CompletableFuture<Node> running = probes.putIfAbsent(node, probe);
    if (running != null) {
      return running;
    }

    // A worker runs the probe, because opening a connection may build a TLS context.
    CompletableFuture.supplyAsync(() -> raceHealthChecks(node), Threads.POOL)
        .whenComplete((substitute, error) -> {
          if (substitute != null) {
            transport.avoid(node, substitute);
          }
          probes.remove(node);
          probe.complete(substitute);
        });
    return probe;
  }

  /** Returns the first other node that passes a health check, unless {@code node} is earlier. */
  private Node raceHealthChecks(Node node) {
    Router router = transport.router();
    CompletableFuture<Boolean> ownCheck = router.isServing(node);
    var isLate = new CompletableFuture<Boolean>();
    ownCheck.thenRun(() -> isLate.complete(false));
    Threads.schedule(() -> isLate.complete(true), HEAD_START);
    if (!isLate.join()) {
      return null;
    }

    Set<Node> members = router.nodes();
    List<Node> nodes =
        Stream.concat(transport.endpoints().stream(), members.stream()).distinct().toList();
    var first = new CompletableFuture<Node>();
    var checks = new CompletableFuture<?>[nodes.size()];
    for (int i = 0; i < checks.length; i++) {
      Node each = nodes.get(i);
      CompletableFuture<Boolean> check = each == node ? ownCheck : router.isServing(each);
      checks[i] = check.thenApply(serves -> serves && first.complete(each == node ? null : each));
    }

    CompletableFuture.allOf(checks).thenRun(() -> first.complete(null));
    return first.join();
  }
}

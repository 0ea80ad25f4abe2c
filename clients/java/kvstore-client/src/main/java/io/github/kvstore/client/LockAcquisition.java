package io.github.kvstore.client;

import io.github.kvstore.v1.PutResponse;
import io.grpc.Status.Code;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * Acquires a lock without occupying a thread: grants a lease, creates the key, and watches the key
 * while it has another holder.
 *
 * <p>Every failed attempt revokes its lease, which removes the key even if a put with an unknown
 * outcome was applied. All state changes run in {@code serial}.
 */
final class LockAcquisition {
  private static final System.Logger LOG = System.getLogger(KvLock.class.getName());

  private static final int MAX_ABANDONED_LEASES = 16;

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> abort(error));
  private final CompletableFuture<KvLock> result = new CompletableFuture<>();
  private final Queue<Long> abandonedLeases = new ArrayDeque<>();
  private final Transport transport;
  private final Duration timeout;
  private final String name;
  private final JsonText value;
  private final Supplier<Duration> ttl;
  private final boolean wait;
  private final long started = System.nanoTime();
  private Attempt attempt; // null between attempts
  private CompletableFuture<Void> cleanup = CompletableFuture.completedFuture(null);
  private boolean everGranted; // distinguishes an outage from a wrong endpoint
  private boolean aborted;
  private boolean warned;
  private int initialTimeouts;
  private int retries;

  private LockAcquisition(
      Transport transport, Duration timeout, String name, LockOptions options, boolean wait) {
    this.transport = transport;
    this.timeout = timeout;
    this.name = Checks.key(name);
    this.value = new JsonText(transport.json().encode(options.value));
    this.ttl = options.ttl == null ? transport.defaultLockTtl()::get : () -> options.ttl;
    this.wait = wait;
  }

  static PendingResource<KvLock> lock(
      Transport transport, Duration timeout, String name, LockOptions options) {
    return new LockAcquisition(transport, timeout, name, options, true).start(options.timeout);
  }

  static PendingResource<Optional<KvLock>> tryLock(
      Transport transport, Duration timeout, String name, LockOptions options) {
    return new LockAcquisition(transport, timeout, name, options, false)
        .start(options.timeout)
        .map(Optional::ofNullable);
  }

  private PendingResource<KvLock> start(Duration limit) {
    Runnable unregister = transport.onClose(() -> abort(Errors.closed("the client")));
    result.whenComplete((lock, error) -> unregister.run());
    if (limit != null) {
      String message =
          "the lock \"%s\" was not acquired within %s ms".formatted(name, limit.toMillis());
      Future<?> timer =
          transport.schedule(() -> abort(Errors.deadlineExceeded(message)), limit.toNanos());
      result.whenComplete((lock, error) -> timer.cancel(false));
    }
    startAttempt();
    return new PendingResource<>(
        result,
        () -> {
          abort(Errors.cancelled("the acquisition was cancelled"));
          result.thenAccept(lock -> {
            if (lock != null) {
              lock.lease().abandon();
            }
          });
        });
  }

  private void startAttempt() {
    serial.execute(() -> {
      if (!aborted) {
        attempt = new Attempt();
        attempt.after(attempt.grant.future(), attempt::granted);
      }
    });
  }

  /** Fails the acquisition after the cleanup. Has no effect once the lock is held. */
  private void abort(Throwable error) {
    serial.execute(() -> {
      if (!aborted) {
        aborted = true;
        abandonAttempt().thenRun(() -> result.completeExceptionally(error));
      }
    });
  }

  private void attemptFailed(Throwable error) {
    if (wait && error instanceof KvException cause && allowRetry(cause)) {
      long delay = Retries.backoff(retries++, cause);
      abandonAttempt().thenRun(() -> transport.schedule(this::startAttempt, delay));
    } else {
      abort(error);
    }
  }

  /** Until the first grant, retries are limited, so that wrong endpoints fail. */
  private boolean allowRetry(KvException error) {
    if (!isTransient(error)) {
      return false;
    }
    if (everGranted) {
      return true;
    }

    // A cluster that has responded may be electing a leader, which its default TTL outlasts.
    boolean reachable = transport.defaultLockTtl().isKnown() && !error.unsent;
    if (reachable && System.nanoTime() - started < transport.defaultLockTtl().get().toNanos()) {
      return true;
    }

    // A call that spent its time on connection attempts or retries fails with their last error.
    boolean timedOut =
        error.code() == Code.DEADLINE_EXCEEDED
            || System.nanoTime() - attempt.started >= Connection.CONNECT_TIMEOUT.toNanos();
    return timedOut && ++initialTimeouts < transport.endpoints().size();
  }

  /**
   * During a long election, an attempt's put can be applied although both the put and the
   * revocation time out. That key would block all waiters for a whole TTL.
   */
  private void revokeIfAbandoned(long lease) {
    if (abandonedLeases.remove(lease)) {
      transport.invoke(LeaseCalls.revoke(lease), timeout);
    }
  }

  private void warnIfPermanent(Entry holder) {
    if (warned || holder.lease().isPresent() || holder.ttl().isPresent()) {
      return;
    }

    warned = true;
    String message =
        "waiting for the lock \""
            + name
            + "\", but its key has no lease, so it will not expire;"
            + " delete the key or use another name";
    // A log handler may block, and this is a network thread.
    transport.executor().execute(() -> LOG.log(System.Logger.Level.WARNING, message));
  }

  private static boolean isTransient(KvException error) {
    return Errors.isRetryable(error)
        || error instanceof LeaseNotFoundException
        || error instanceof DeadlineExceededException;
  }

  private CompletableFuture<Void> abandonAttempt() {
    if (attempt != null) {
      attempt.stopCalls();
      if (attempt.lease == null) {
        attempt.grant.abandon().run();
      } else {
        abandonedLeases.add(attempt.lease.id());
        if (abandonedLeases.size() > MAX_ABANDONED_LEASES) {
          abandonedLeases.remove();
        }

        // If the revocation fails, the lease expires.
        cleanup = attempt.lease.abandon().exceptionally(error -> null);
      }
      attempt = null;
    }
    return cleanup;
  }

  /** The part of an acquisition that uses one lease. */
  private final class Attempt {
    final long started = System.nanoTime();
    final PendingResource<Lease> grant =
        Lease.open(transport, timeout, transport.learnLockTtl(timeout).thenApply(_ -> ttl.get()));
    // After a reset, a key that is still missing may have had a holder in between.
    final KeyObserver observer = new KeyObserver(true);
    Lease lease;
    CompletableFuture<?> pendingPut;
    WatchStream watch;
    long winnerVersion; // of the key that rejected the last put, or 0 if unknown

    void granted(Lease granted) {
      everGranted = true;
      lease = granted;
      after(lease.loss, LockAcquisition.this::attemptFailed);
      put();
    }

    void put() {
      pendingPut =
          transport.invoke(
              transport.calls().put(name, value, PutOptions.ifAbsent().withLease(lease.id())),
              timeout);
      after(pendingPut, response -> acquired(((PutResponse) response).getVersion()));
    }

    void occupied() {
      if (!wait) {
        abandonAttempt().thenRun(() -> result.complete(null));
        return;
      }
      if (watch == null) {
        watch = WatchStream.open(transport, timeout, KeyObserver.options(name).withQueued());
      }
      after(
          watch.next(),
          changes -> observed(observer.states(changes.stream().filter(this::isNews).toList())));
    }

    /** A release before the holder that won the last race is no reason for another put. */
    boolean isNews(Change change) {
      boolean isRelease =
          change.kind() == Change.Kind.DELETED || change.kind() == Change.Kind.EXPIRED;
      if (change.kind() == Change.Kind.RESET) {
        winnerVersion = 0;
      }
      return !isRelease || change.version() >= winnerVersion;
    }

    void observed(List<Optional<Entry>> states) {
      if (states.isEmpty()) {
        occupied();
        return;
      }
      Optional<Entry> holder = states.getLast();
      if (holder.isEmpty()) {
        put();
      } else if (holder.get().lease().equals(OptionalLong.of(lease.id()))) {
        acquired(holder.get().version()); // A delayed put was applied.
      } else {
        holder.get().lease().ifPresent(LockAcquisition.this::revokeIfAbandoned);
        warnIfPermanent(holder.get());
        occupied();
      }
    }

    void acquired(long token) {
      if (lease.isLost()) {
        attemptFailed(lease.loss.join());
        return;
      }
      stopCalls();
      attempt = null;

      var lock = new KvLock(name, token, lease);
      RevocationWatch.start(lock);
      result.complete(lock);
    }

    void stopCalls() {
      if (pendingPut != null) {
        pendingPut.cancel(false);
      }
      if (watch != null) {
        watch.close();
      }
    }

    /** Continues with the result of a step, unless this attempt has ended by then. */
    <T> void after(CompletableFuture<T> step, Consumer<T> next) {
      step.whenComplete((response, error) ->
          serial.execute(() -> {
            if (attempt != this) {
              return;
            }
            if (error == null) {
              next.accept(response);
            } else if (error instanceof VersionMismatchException mismatch) {
              winnerVersion = Long.parseLong(mismatch.metadata().getOrDefault("actual", "0"));
              occupied();
            } else {
              attemptFailed(Futures.unwrap(error));
            }
          }));
    }
  }
}

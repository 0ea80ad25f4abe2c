package io.github.kvstore.client;

import com.google.protobuf.Empty;
import com.google.protobuf.Int32Value;
import io.github.kvstore.client.RoutingHint.Target;
import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiConsumer;
import java.util.stream.Stream;

/**
 * Sends calls directly to the replicas of their shard. The ring and the nodes' health are refreshed
 * in the background, and calls never wait for a refresh, because any endpoint can forward them.
 */
final class Router {
  /** The standard health check. These types are wire-compatible, and avoid grpc-services. */
  static final MethodDescriptor<Empty, Int32Value> HEALTH_CHECK =
      MethodDescriptor.newBuilder(
              ProtoUtils.marshaller(Empty.getDefaultInstance()),
              ProtoUtils.marshaller(Int32Value.getDefaultInstance()))
          .setType(MethodDescriptor.MethodType.UNARY)
          .setFullMethodName("grpc.health.v1.Health/Check")
          .build();

  static final int SERVING = 1;
  static final Metadata.Key<String> EPOCH =
      Metadata.Key.of("kvstore-epoch", Metadata.ASCII_STRING_MARSHALLER);

  private static final System.Logger LOG = System.getLogger(Router.class.getName());
  private static final int MAX_NODES = 64;

  /** Forwarding relieves the only leader if the followers can form large batches. */
  private static final int MAX_LEADER_WRITES = 128;

  private static final long MIN_INTERVAL = TimeUnit.SECONDS.toNanos(1);
  private static final long MAX_INTERVAL = TimeUnit.SECONDS.toNanos(15);
  private static final Duration RING_TIMEOUT = Duration.ofSeconds(5);

  /** How long a node stays connected after it leaves the ring, because calls may be in flight. */
  private static final long DRAIN_TIME = TimeUnit.MINUTES.toNanos(1);

  /** The nodes to try before the endpoints, in this order. Either may be null. */
  record Route(Node follower, Node leader) {
    static final Route NONE = new Route(null, null);
  }

  private record Table(Ring ring, Map<String, Node> nodes) {
    Node healthy(String address) {
      Node node = nodes.get(address);
      return node != null && node.healthy ? node : null;
    }
  }

  private final Transport transport;
  private final Settings settings;
  private final boolean tls;
  private final boolean enabled;
  private final AtomicInteger writes = new AtomicInteger();
  private final AtomicBoolean refreshing = new AtomicBoolean();

  /** The nodes that are not endpoints, and when the ring last listed them. Guarded by this. */
  private final Map<Node, Long> discovered = new HashMap<>();

  private volatile Table table;
  private volatile boolean outdated = true;
  private volatile long refreshedAt = System.nanoTime();
  private volatile long interval;

  Router(Transport transport, Settings settings) {
    this.transport = transport;
    this.settings = settings;
    // The ring's addresses have no scheme, so all endpoints must agree on one.
    tls = settings.endpoints().get(0).tls();
    enabled =
        settings.routing()
            && settings.endpoints().stream().map(Address::tls).distinct().count() == 1;
  }

  /** Routes a call, which must later be passed to {@link #end}. */
  Route begin(RoutingHint hint) {
    boolean busy =
        hint.target() == Target.LEADER_UNLESS_BUSY && writes.incrementAndGet() > MAX_LEADER_WRITES;
    refreshIfDue();
    Table current = table;
    if (current == null || hint.target() == Target.ENDPOINT) {
      return Route.NONE;
    }
    Ring.Placement shard = current.ring().placementOf(hint.key());
    Node leader = current.healthy(shard.leader());
    boolean spreads =
        hint.target() == Target.ANY_REPLICA || (busy && current.ring().shards().size() == 1);
    Node chosen = spreads ? anyReplica(current, shard) : null;
    return new Route(chosen == leader ? null : chosen, leader);
  }

  /**
   * Returns a healthy replica that is about to receive a shared message, or else a random one, or
   * else null.
   */
  private static Node anyReplica(Table table, Ring.Placement shard) {
    Node chosen = null;
    int candidates = 0; // Reservoir sampling
    for (String address : shard.replicas()) {
      Node replica = table.healthy(address);
      if (replica != null && replica.pipeline.isGathering()) {
        return replica;
      }
      if (replica != null && ThreadLocalRandom.current().nextInt(++candidates) == 0) {
        chosen = replica;
      }
    }
    return chosen;
  }

  void end(RoutingHint hint) {
    if (hint.target() == Target.LEADER_UNLESS_BUSY) {
      writes.decrementAndGet();
    }
  }

  void addEpoch(Metadata headers) {
    Table current = table;
    if (current != null) {
      headers.put(EPOCH, current.ring().epoch());
    }
  }

  void observeEpoch(Metadata headers) {
    observeEpoch(headers.get(EPOCH));
  }

  void observeEpoch(String epoch) {
    Table current = table;
    if (epoch != null && current != null && !epoch.equals(current.ring().epoch())) {
      outdated = true;
    }
  }

  void failedAt(Node node) {
    node.healthy = false;
    outdated = true;
  }

  private void refreshIfDue() {
    if (enabled
        && System.nanoTime() - refreshedAt >= (outdated ? interval : MAX_INTERVAL)
        && !transport.isClosed()
        && refreshing.compareAndSet(false, true)) {
      Threads.POOL.execute(this::refresh);
    }
  }

  private void refresh() {
    boolean changed = false;
    try {
      outdated = false;
      GetRingResponse response =
          probe(
                  transport.endpoint(),
                  KvServiceGrpc.getGetRingMethod(),
                  GetRingRequest.getDefaultInstance(),
                  RING_TIMEOUT,
                  transport::failedAt)
              .join();
      Ring ring = response == null ? null : Ring.parse(response);
      if (ring == null) {
        outdated = true;
        return;
      }
      changed = table == null || !table.ring().equals(ring);
      table = new Table(ring, connect(ring));
      table.nodes().values().stream()
          .filter(node -> !node.healthy)
          .map(this::checkHealth)
          .toList()
          .forEach(CompletableFuture::join);
    } catch (RuntimeException e) {
      LOG.log(System.Logger.Level.WARNING, "cannot refresh the routing table", e);
    } finally {
      long doubled = Math.clamp(2 * interval, MIN_INTERVAL, MAX_INTERVAL);
      interval = changed ? MIN_INTERVAL : doubled;
      refreshedAt = System.nanoTime();
      refreshing.set(false);
    }
  }

  /** Returns the nodes that calls may be routed to, whether they are healthy or not. */
  Set<Node> nodes() {
    Table current = table;
    return current == null ? Set.of() : Set.copyOf(current.nodes().values());
  }

  int nodeCount() {
    Table current = table;
    return current == null ? 0 : current.nodes().size();
  }

  /** Runs a health check. */
  CompletableFuture<Boolean> isServing(Node node) {
    return probe(
            node,
            HEALTH_CHECK,
            Empty.getDefaultInstance(),
            Connection.CONNECT_TIMEOUT,
            (failed, error) -> {})
        .thenApply(status -> status != null && status.getValue() == SERVING);
  }

  private CompletableFuture<Void> checkHealth(Node node) {
    return isServing(node)
        .thenAccept(serves -> {
          if (serves) {
            node.healthy = true;
          } else {
            failedAt(node);
          }
        });
  }

  /** Makes a single attempt, whose result is null after an error. */
  private <Q, R> CompletableFuture<R> probe(
      Node node,
      MethodDescriptor<Q, R> method,
      Q request,
      Duration timeout,
      BiConsumer<Node, KvException> onError) {
    var result = new CompletableFuture<R>();
    ClientCall<Q, R> call =
        node.unary.newCall(
            method, CallOptions.DEFAULT.withDeadlineAfter(timeout.toNanos(), TimeUnit.NANOSECONDS));
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onHeaders(Metadata headers) {
            transport.defaultLockTtl().observe(method, headers);
          }

          @Override
          public void onMessage(R response) {
            result.complete(response);
          }

          @Override
          public void onClose(Status status, Metadata trailers) {
            if (!status.isOk()) {
              onError.accept(node, Errors.of(status, trailers, false));
            }
            result.complete(null);
          }
        },
        node.headers());
    call.request(1);
    call.sendMessage(request);
    call.halfClose();
    return result;
  }

  /** Returns the ring's usable nodes by address, and closes nodes that have left the ring. */
  private synchronized Map<String, Node> connect(Ring ring) {
    var nodes = new HashMap<String, Node>();
    if (transport.isClosed()) {
      return nodes;
    }
    for (String advertised : ring.addresses().limit(MAX_NODES).toList()) {
      try {
        Address address = Address.parse((tls ? "https://" : "http://") + advertised);
        if (settings.security().permits(address)) {
          nodes.put(advertised, nodeAt(address));
        }
      } catch (InvalidArgumentException e) {
        LOG.log(System.Logger.Level.DEBUG, "not routing to a node", e);
      }
    }
    long now = System.nanoTime();
    for (Node node : List.copyOf(discovered.keySet())) {
      if (nodes.containsValue(node) || (table != null && table.nodes().containsValue(node))) {
        discovered.put(node, now);
      } else if (now - discovered.get(node) > DRAIN_TIME) {
        discovered.remove(node);
        node.close();
      }
    }
    return nodes;
  }

  private Node nodeAt(Address address) {
    Node node =
        Stream.concat(transport.endpoints().stream(), discovered.keySet().stream())
            .filter(known -> known.address.equals(address))
            .findFirst()
            .orElse(null);
    if (node == null) {
      node = new Node(transport, address, settings);
      discovered.put(node, System.nanoTime());
    }
    return node;
  }

  synchronized void close() {
    discovered.keySet().forEach(Node::close);
  }
}

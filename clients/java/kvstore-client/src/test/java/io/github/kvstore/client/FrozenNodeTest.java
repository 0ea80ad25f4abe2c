package io.github.kvstore.client;

import static io.github.kvstore.client.ScriptedCluster.assertFails;
import static io.github.kvstore.client.ScriptedCluster.waitUntil;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.kvstore.v1.PipelineRequest;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/**
 * Runs every streaming call with a frozen first endpoint, which is a relay to a real node. The
 * cases run concurrently, because they mostly wait for timeouts.
 */
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class FrozenNodeTest {
  /** Below a watch's silence limit of 10 s, but long enough for a busy machine. */
  private static final Duration TIMEOUT = Duration.ofSeconds(9);

  /** No renewal is due during a test, so a renewal cannot cause the failover. */
  private static final LockOptions LOCK = LockOptions.defaults().withTtl(Duration.ofMinutes(10));

  private interface Opener<T> {
    T open(KvClient client, String key) throws Exception;
  }

  private interface Scenario {
    void run(Fixture fixture) throws Exception;
  }

  /** Each result blocks until its stream has delivered the key. */
  private static final Map<String, Opener<Callable<?>>> WATCHES =
      Map.of(
          "watch", (client, key) -> client.watch(WatchOptions.key(key))::take,
          "listener",
              (client, key) -> {
                var changes = new LinkedBlockingQueue<Change>();
                client.watch(WatchOptions.key(key), changes::add);
                return changes::take;
              },
          "async watch",
              (client, key) -> {
                var changes = new LinkedBlockingQueue<Change>();
                client.async().watch(WatchOptions.key(key), changes::add).get();
                return changes::take;
              },
          "observe",
              (client, key) ->
                  client.election(key).observe().stream().filter(Optional::isPresent)::findFirst,
          "async observe",
              (client, key) -> {
                var leaders = new LinkedBlockingQueue<Entry>();
                client
                    .async()
                    .election(key)
                    .observe(leader -> leader.ifPresent(leaders::add))
                    .get();
                return leaders::take;
              },
          "cache", (client, key) -> filled(client.cache(key)),
          "async cache", (client, key) -> filled(client.async().cache(key).get()),
          "filtered cache",
              (client, key) ->
                  filled(
                      client.cache(
                          key, CacheOptions.defaults().withFilter(FieldTest.exists("/a")))));

  private static final Map<String, Opener<List<Entry>>> SCANS =
      Map.of(
          "scan", (client, key) -> client.scan(KeyRange.prefix(key)).toList(),
          "async scan",
              (client, key) -> {
                var entries = new ArrayList<Entry>();
                client.async().scan(KeyRange.prefix(key), entries::add).get();
                return entries;
              });

  private static final Map<String, Opener<KvSession>> SESSIONS =
      Map.of(
          "session", (client, key) -> client.session(),
          "async session", (client, key) -> client.async().session().get());

  private static final Map<String, Opener<KvLock>> LOCKS =
      Map.of(
          "lock", (client, key) -> client.lock(key, LOCK),
          "async lock", (client, key) -> client.async().lock(key, LOCK).get(),
          "campaign", (client, key) -> client.election(key).campaign(1, LOCK),
          "async campaign", (client, key) -> client.async().election(key).campaign(1, LOCK).get());

  private final String node;
  private final KvClient direct;
  private final List<DynamicTest> cases = new ArrayList<>();
  private final List<Fixture> fixtures = new ArrayList<>();

  FrozenNodeTest(KvTestServer server) {
    node = server.endpoint();
    direct = FakeNodeFixture.builder(node).build();
  }

  @TestFactory
  @Timeout(180)
  List<DynamicTest> streamingCalls() throws Exception {
    direct.ring(); // Loads gRPC's classes outside the cases' timeouts.

    for (var form : WATCHES.entrySet()) {
      startWatchCases(form.getKey(), form.getValue());
    }
    for (var form : LOCKS.entrySet()) {
      startLockCases(form.getKey(), form.getValue());
    }
    for (var form : SESSIONS.entrySet()) {
      startSessionCases(form.getKey(), form.getValue());
    }
    for (var form : SCANS.entrySet()) {
      startScanCases(form.getKey(), form.getValue());
    }

    start(
        "timed lock leaves a frozen node after the timeout of one call",
        test -> {
          test.freezeAt = "GrantLease";
          test.client.lock(test.key, LOCK.withTimeout(Duration.ofMinutes(1))).close();
        });
    return cases;
  }

  private void startWatchCases(String name, Opener<Callable<?>> opener) throws Exception {
    startOpeningCases(
        name,
        opener,
        test -> {
          Callable<?> delivered = opener.open(test.client.withTimeout(TIMEOUT), test.key);
          direct.put(test.key, Map.of("a", 1));
          delivered.call();
        });

    // This also shows that an established stream outlives the timeout.
    start(
        name + " frozen in mid-stream",
        test -> {
          Callable<?> delivered = opener.open(test.client.withTimeout(TIMEOUT), test.key);
          test.relay.freeze();
          direct.put(test.key, Map.of("a", 1));
          delivered.call();
        });
  }

  private void startScanCases(String name, Opener<List<Entry>> opener) throws Exception {
    Scenario scan =
        test -> {
          List<String> keys = IntStream.range(0, 4).mapToObj(i -> test.key + i).toList();
          keys.forEach(key -> direct.put(key, "x".repeat(20_000)));
          assertThat(opener.open(test.client, test.key).stream().map(Entry::key)).isEqualTo(keys);
        };
    startOpeningCases(name, opener, scan);

    start(
        name + " frozen in mid-page",
        test -> {
          test.relay.freezeAfter(50_000);
          scan.run(test);
        });
  }

  private void startSessionCases(String name, Opener<KvSession> opener) throws Exception {
    startOpeningCases(
        name, opener, test -> opener.open(test.client, test.key).put(test.key, 1).get());

    start(
        name + " frozen in mid-stream",
        test -> {
          KvSession session = opener.open(test.client, test.key);
          test.relay.freeze();
          var read = session.get(test.key);
          assertFails(session.put(test.key, 1), OutcomeUnknownException.class);
          assertFails(read, DeadlineExceededException.class);

          assertThat(test.client.transport.endpoint().address).isEqualTo(Address.parse(node));
          opener.open(test.client, test.key).put(test.key, 1).get();
        });
  }

  private void startLockCases(String name, Opener<KvLock> opener) throws Exception {
    startOpeningCases(name, opener, test -> opener.open(test.client, test.key).close());

    for (String step : List.of("GrantLease", "Put", "Watch", "the wait")) {
      start(
          name + " frozen at " + step,
          test -> {
            KvLock holder = direct.lock(test.key, LOCK);
            test.freezeAt = step;
            Future<KvLock> waiter = inBackground(() -> opener.open(test.client, test.key));
            waitUntil(() -> test.watching || waiter.isDone());

            test.relay.freeze();
            holder.release();
            try (KvLock lock = waiter.get()) {
              assertThat(lock.token()).isGreaterThan(holder.token());
            }
          });
    }
  }

  private void startOpeningCases(String name, Opener<?> opener, Scenario use) throws Exception {
    start(
        name + " frozen before connecting",
        test -> {
          test.relay.freeze();
          use.run(test);
        });

    start(
        name + " frozen with open connections",
        test -> {
          test.client.get(test.key);
          test.client.session().close();
          test.relay.freeze();
          use.run(test);
        });

    start(
        name + " honors withTimeout without another endpoint",
        test -> {
          test.relay.freeze();
          try (var client =
              FakeNodeFixture.builder(test.relay.address()).timeout(Duration.ofHours(1)).build()) {
            Throwable error =
                catchThrowable(
                    () -> opener.open(client.withTimeout(ScriptedCluster.SHORT), test.key));
            assertThat(error instanceof KvException ? error : error.getCause())
                .isInstanceOf(DeadlineExceededException.class);
          }
        });
  }

  private void start(String name, Scenario scenario) throws Exception {
    var fixture = new Fixture();
    fixtures.add(fixture);

    Future<?> result =
        inBackground(() -> {
          scenario.run(fixture);
          return direct.deleteRange(KeyRange.prefix(fixture.key));
        });

    // If all cases connected at once, slow connections would fail over before their relays froze.
    waitUntil(() -> fixture.relay.isFrozen() || result.isDone());

    long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
    cases.add(
        DynamicTest.dynamicTest(
            name,
            () ->
                assertThat(result)
                    .as(name)
                    .succeedsWithin(deadline - System.nanoTime(), TimeUnit.NANOSECONDS)));
  }

  private static <T> Future<T> inBackground(Callable<T> work) {
    var task = new FutureTask<>(work);
    Threads.POOL.execute(task);
    return task;
  }

  private static Callable<?> filled(PrefixCache<Entry> cache) {
    return () -> {
      waitUntil(() -> cache.size() == 1);
      return cache;
    };
  }

  @AfterEach
  void close() throws IOException {
    direct.close();
    for (Fixture fixture : fixtures) {
      fixture.client.close();
      fixture.relay.close();
    }
  }

  /** A client whose endpoints are a relay and the node. */
  private final class Fixture implements ClientInterceptor {
    final String key = "java-" + UUID.randomUUID();
    final Relay relay;
    final KvClient client;
    volatile String freezeAt = ""; // the name of a gRPC method
    volatile boolean watching;

    Fixture() throws IOException {
      relay = new Relay(Address.parse(node));
      client =
          FakeNodeFixture.builder(relay.address(), node).timeout(TIMEOUT).interceptor(this).build();
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(
        MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
      if (freezeAt.equals(method.getBareMethodName())) {
        relay.freeze();
      }

      return new SimpleForwardingClientCall<>(next.newCall(method, options)) {
        @Override
        public void sendMessage(Q message) {
          if (message instanceof PipelineRequest request
              && request.getCallsList().stream().anyMatch(it -> it.getMethod().equals(freezeAt))) {
            relay.freeze();
          }
          super.sendMessage(message);
        }

        @Override
        public void start(Listener<R> listener, Metadata headers) {
          super.start(
              new SimpleForwardingClientCallListener<>(listener) {
                @Override
                public void onMessage(R message) {
                  if (message instanceof WatchResponse response && !response.getToken().isEmpty()) {
                    watching = true;
                  }
                  super.onMessage(message);
                }
              },
              headers);
        }
      };
    }
  }
}

package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A fault of one call or connection must not affect other calls, or leave memory behind. */
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class TransportFaultsTest extends FakeNodeFixture {
  private static final Duration SECOND = Duration.ofSeconds(1);

  private Address node;
  private Relay relay;

  @BeforeEach
  void startNode() throws Exception {
    node = Address.parse(own(KvTestServer.start()).endpoint());
    relay = own(new Relay(node));
  }

  /** Runs an action while other threads make small calls, which must all succeed. */
  private static void amidSmallCalls(KvClient client, Runnable action) {
    var isDone = new AtomicBoolean();
    Runnable caller =
        () -> {
          do {
            client.put("small", 1);
            assertThat(client.get("small")).isPresent();
          } while (!isDone.get());
        };
    var callers =
        IntStream.range(0, 4)
            .mapToObj(_ -> CompletableFuture.runAsync(caller, Threads.POOL))
            .toList();
    try {
      action.run();
    } finally {
      isDone.set(true);
    }
    callers.forEach(CompletableFuture::join);
    caller.run();
  }

  private static Throwable errorOf(CompletableFuture<?> future) {
    return future.handle((result, error) -> error).join();
  }

  @Test
  void oversizedAndTimedOutPutsFailNoOtherCall() {
    KvClient client = connect(relay.address());
    amidSmallCalls(
        client,
        () -> {
          assertThatThrownBy(() -> client.putRaw("large", new byte[20_000_000]))
              .isInstanceOf(InvalidArgumentException.class);
          AsyncKvClient hasty = client.async().withTimeout(Duration.ofMillis(5));
          IntStream.range(0, 30)
              .mapToObj(_ -> hasty.putRaw("large", new byte[900_000]))
              .toList()
              .forEach(TransportFaultsTest::errorOf);
        });
  }

  @Test
  void interruptsFailOnlyTheirOwnCalls() {
    KvClient client = connect(relay.address());
    var interrupts = new AtomicInteger();
    Runnable victim =
        () -> {
          while (interrupts.get() < 200) {
            try {
              client.put("victim", 1);
            } catch (KvException e) {
              interrupts.addAndGet(Thread.interrupted() ? 1 : 0);
            }
          }
        };
    amidSmallCalls(
        client,
        () -> {
          Thread thread = Thread.ofPlatform().daemon().start(victim);
          while (thread.isAlive()) {
            client.get("small");
            thread.interrupt();
          }
        });
  }

  @Test
  void frozenNodeLeavesNoValuesInTheClient() throws Exception {
    KvClient client = connect(relay.address());
    client.put("a", 1);
    relay.freeze();

    List<WeakReference<Object>> requests = new ArrayList<>();
    List<CompletableFuture<?>> puts = new ArrayList<>();
    for (int i = 0; i < 1000; i++) {
      var options = PutOptions.defaults().withRequestId("id" + i);
      Call<?, ?, Long> put = client.calls.putRaw("a", new byte[15_000], options);
      requests.add(new WeakReference<>(put.request()));
      puts.add(client.transport.submit(put, SECOND));
    }

    // Most puts exceed the node's flow control window, so they never leave the client's queue.
    assertThat(puts.stream().map(TransportFaultsTest::errorOf))
        .doesNotContainNull()
        .filteredOn(DeadlineExceededException.class::isInstance)
        .hasSizeGreaterThan(500);
    puts.clear();
    await(() -> {
      System.gc();
      return requests.stream().allMatch(request -> request.refersTo(null));
    });
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void forgottenConnectionFailsOnlyOneCall(boolean pipelining) {
    KvClient client = own(builder(relay.address()).pipelining(pipelining).build());
    client.put("a", 1);
    relay.forgetConnections();

    assertThatThrownBy(() -> client.withTimeout(SECOND).get("a"))
        .isInstanceOf(DeadlineExceededException.class);
    // Keepalive would replace the connection only after this timeout.
    assertThat(client.withTimeout(Duration.ofSeconds(15)).get("a")).isPresent();
  }

  @Test
  void firstCallOutlastsSlowHandshakes() throws Exception {
    Relay other = own(new Relay(node));
    List.of(relay, other).forEach(each -> each.delayHandshakes(Duration.ofMillis(2500)));
    var alone = connect(relay.address()).async().put("a", 1);
    var withFailover = connect(relay.address(), other.address()).async().put("a", 1);
    assertThat(List.of(alone.get(), withFailover.get())).doesNotHaveDuplicates();
  }
}

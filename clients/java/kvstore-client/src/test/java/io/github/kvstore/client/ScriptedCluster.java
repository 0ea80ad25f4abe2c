package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.Event;
import io.github.kvstore.v1.EventKind;
import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.stub.ServerCallStreamObserver;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;

/** The base of tests that need a client with two scripted endpoints. */
@Timeout(60)
abstract class ScriptedCluster {
  static final Duration SHORT = Duration.ofMillis(100);

  final ScriptedNode first = new ScriptedNode();
  final ScriptedNode second = new ScriptedNode();
  final KvClient client =
      KvClient.builder()
          .endpoints(first.server.address(), second.server.address())
          .routing(false)
          .timeout(Duration.ofSeconds(30))
          .build();

  @AfterEach
  void stop() {
    client.close();
    first.close();
    second.close();
  }

  static <T> CompletableFuture<T> inBackground(Supplier<T> task) {
    return CompletableFuture.supplyAsync(task, Threads.POOL);
  }

  static Event put(String key, long version) {
    return event(EventKind.EVENT_KIND_PUT, key, version);
  }

  static Event event(EventKind kind, String key, long version) {
    return Event.newBuilder()
        .setKind(kind)
        .setItem(Item.newBuilder().setKey(key).setVersion(version).setValue(Long.toString(version)))
        .build();
  }

  static WatchResponse message(String token, Event... events) {
    return WatchResponse.newBuilder().setToken(token).addAllEvents(List.of(events)).build();
  }

  static WatchResponse reset(String token, Event... events) {
    return message(token, events).toBuilder().setReset(true).build();
  }

  static void assertFails(Future<?> future, Class<? extends Throwable> type) {
    assertThatThrownBy(future::get).cause().isInstanceOf(type);
  }

  static void waitUntil(BooleanSupplier condition) throws InterruptedException {
    while (!condition.getAsBoolean()) {
      Thread.sleep(5);
    }
  }

  /** Sends a large message until flow control stalls the stream, and returns the number sent. */
  static <R> int flood(ServerCallStreamObserver<R> out, R message) throws InterruptedException {
    int sent = 0;
    for (int stalls = 0; stalls < 40; ) {
      if (out.isReady()) {
        out.onNext(message);
        assertThat(++sent).as("messages accepted by a client that is not reading").isLessThan(200);
        stalls = 0;
      } else {
        Thread.sleep(5);
        stalls++;
      }
    }
    return sent;
  }
}

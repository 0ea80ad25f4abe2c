package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.WatchRequest;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.Attributes;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.ServerTransportFilter;
import io.grpc.stub.StreamObserver;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class StreamPoolTest extends FakeNodeFixture {
  private final AtomicInteger connections = new AtomicInteger();
  private final AtomicInteger watches = new AtomicInteger();

  private KvClient connectWithStreamLimit(int limit) {
    var counter =
        new ServerTransportFilter() {
          @Override
          public Attributes transportReady(Attributes attributes) {
            connections.incrementAndGet();
            return attributes;
          }
        };
    var watched =
        new ScriptedService() {
          @Override
          public void watch(WatchRequest request, StreamObserver<WatchResponse> out) {
            watches.incrementAndGet();
          }
        };
    return connect(
        own(new FakeNode(
                watched,
                0,
                server ->
                    server.maxConcurrentCallsPerConnection(limit).addTransportFilter(counter)))
            .address());
  }

  private static ClientCall<?, ?> open(KvClient client) {
    var call =
        client.transport.newStream(client.transport.endpoint(), KvServiceGrpc.getWatchMethod());
    call.start(new ClientCall.Listener<>() {}, new Metadata());
    call.sendMessage(WatchRequest.getDefaultInstance());
    call.halfClose();
    return call;
  }

  @Test
  void streamsSpreadOverConnectionsThatUnaryCallsDoNotUse() throws Exception {
    KvClient client = connectWithStreamLimit(1000);
    for (int i = 0; i < 101; i++) {
      open(client);
    }
    await(() -> watches.get() == 101);
    int forStreams = connections.get();
    client.get("a");
    assertThat(forStreams).isGreaterThan(1);
    assertThat(connections.get()).isGreaterThan(forStreams);
  }

  @Test
  void closedStreamsFreeTheirSlots() {
    KvClient client = connectWithStreamLimit(1000);
    StreamPool pool = client.transport.endpoint().streams;
    StreamPool.Member first = pool.acquire();
    for (int i = 0; i < 150; i++) {
      open(client).cancel("done", null);
    }
    assertThat(pool.acquire()).isSameAs(first);
  }

  @Test
  void streamsBeyondALowerServerLimitMoveToOtherConnections() throws Exception {
    KvClient client = connectWithStreamLimit(4);
    for (int i = 0; i < 18; i++) {
      open(client);
    }
    await(() -> watches.get() == 18);
    assertThat(client.get("a")).isPresent();
  }
}

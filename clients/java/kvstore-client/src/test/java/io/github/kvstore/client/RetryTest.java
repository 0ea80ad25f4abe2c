package io.github.kvstore.client;

import static io.github.kvstore.client.FakeNode.error;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.Any;
import com.google.rpc.RetryInfo;
import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.KvServiceGrpc;
import io.grpc.CallOptions;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.stub.ClientCalls;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class RetryTest extends FakeNodeFixture {
  private static Any retryAfter(long seconds) {
    return Any.pack(
        RetryInfo.newBuilder()
            .setRetryDelay(com.google.protobuf.Duration.newBuilder().setSeconds(seconds))
            .build());
  }

  @Test
  void retriesSendTheSameRequestId() {
    service.failures.addAll(
        List.of(Status.INTERNAL.asException(), error(Code.RESOURCE_EXHAUSTED, "OVERLOADED")));
    KvClient client = connect(serve(service));
    assertThat(client.put("a", 1)).isEqualTo(7);
    assertThat(service.puts).hasSize(3).containsOnly(service.puts.get(0));
    client.put("a", 1);
    assertThat(service.puts.get(3).getRequestId())
        .hasSize(32)
        .isNotEqualTo(service.puts.get(0).getRequestId());
  }

  @Test
  void onlyDefinitiveErrorsResolveAnUnknownOutcome() {
    KvClient client = connect(serve(service));
    service.failures.addAll(
        List.of(Status.UNAVAILABLE.asException(), error(Code.UNAUTHENTICATED, "UNAUTHENTICATED")));
    assertThatThrownBy(() -> client.put("a", 1))
        .isInstanceOf(OutcomeUnknownException.class)
        .hasCauseInstanceOf(UnauthenticatedException.class);
    service.failures.addAll(
        List.of(Status.UNAVAILABLE.asException(), error(Code.INVALID_ARGUMENT, "LIMIT_EXCEEDED")));
    assertThatThrownBy(() -> client.put("a", 1)).isInstanceOf(OutcomeUnknownException.class);
    service.failures.addAll(
        List.of(Status.UNAVAILABLE.asException(), error(Code.ABORTED, "VERSION_MISMATCH")));
    assertThatThrownBy(() -> client.put("a", 1))
        .isInstanceOf(VersionMismatchException.class)
        .hasStackTraceContaining("RetryTest");
  }

  @Test
  void notFoundFromAProxyIsNotAMissingKey() {
    KvClient client = connect(serve(service));
    service.failures.addAll(
        List.of(error(Code.NOT_FOUND, "KEY_NOT_FOUND"), Status.NOT_FOUND.asException()));
    assertThat(client.get("a")).isEmpty();
    assertThatThrownBy(() -> client.get("a")).isExactlyInstanceOf(KvException.class);
  }

  @Test
  void retryDelayBeyondTheDeadlineEndsTheCall() {
    service.failures.add(error(Code.RESOURCE_EXHAUSTED, "OVERLOADED", retryAfter(3600)));
    assertThatThrownBy(() -> connect(serve(service)).put("a", 1))
        .isInstanceOf(OverloadedException.class);
  }

  @Test
  void backoffIsBoundedAndEndsAfterTenRetries() {
    Transport transport = connect(serve(service)).transport;
    var retries = new Retries(transport, System.nanoTime() + TimeUnit.HOURS.toNanos(1));
    KvException error = Errors.of(Status.UNAVAILABLE, null, false);
    for (int i = 0; i < 10; i++) {
      assertThat(retries.failed(transport.endpoint(), error) / 1_000_000)
          .isBetween(0L, Math.min(2000, 50L << i));
    }
    assertThatThrownBy(() -> retries.failed(transport.endpoint(), error)).isSameAs(error);
  }

  @Test
  void unsentWriteIsUnavailableAndARestartedNodeIsReached() throws Exception {
    KvClient client;
    int port;
    try (var reserved = new Socket()) {
      reserved.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
      port = reserved.getLocalPort();
      client = connect("127.0.0.1:" + port);
      assertThatThrownBy(() -> client.put("a", 1))
          .isInstanceOf(UnavailableException.class)
          .hasMessageContaining("nothing was sent");
    }
    own(new FakeNode(service, port, server -> {}));
    assertThat(client.put("a", 1)).isEqualTo(7);
  }

  @Test
  void writeFailsOverWhenItsNodeDies() throws Exception {
    service.frozen = true;
    var node = own(new FakeNode(service));
    var second = new ScriptedService();
    KvClient client = connect(node.address(), serve(second));
    warmUp(client);
    var put = client.async().put("a", 1);
    await(() -> !service.puts.isEmpty());
    node.close();
    assertThat(put.get()).isEqualTo(7);
    assertThat(second.puts).isEqualTo(service.puts);
  }

  /** Connects to the first endpoint, so that a slow machine cannot trigger the connect timeout. */
  private static void warmUp(KvClient client) {
    ClientCalls.blockingUnaryCall(
        client
            .transport
            .endpoint()
            .unary
            .newCall(KvServiceGrpc.getGetRingMethod(), CallOptions.DEFAULT),
        GetRingRequest.getDefaultInstance());
  }

  @Test
  void endpointThatNeverCompletesTheHandshakeIsSkipped() throws Exception {
    var silent = own(new ServerSocket(0, 8, InetAddress.getLoopbackAddress()));
    assertThat(connect("127.0.0.1:" + silent.getLocalPort(), serve(service)).put("a", 1))
        .isEqualTo(7);
  }

  @Test
  void timeoutMovesTheNextCallToAnotherEndpoint() {
    service.frozen = true;
    KvClient client = connect(serve(service), serve(new ScriptedService()));
    warmUp(client);
    // The server may enforce the deadline first, in which case this call already fails over.
    client
        .async()
        .withTimeout(Duration.ofSeconds(1))
        .get("a")
        .exceptionally(error -> Optional.empty())
        .join();
    assertThat(client.get("a")).isPresent();
  }

  @Test
  void closeEndsCallsInFlightAndInBackoff() throws Exception {
    service.frozen = true;
    service.failures.add(error(Code.UNAVAILABLE, "NO_LEADER", retryAfter(600)));
    KvClient client = connect(serve(service)).withTimeout(Duration.ofHours(1));
    var get = client.async().get("a");
    await(service.failures::isEmpty);
    var put = client.async().put("a", 1);
    await(() -> !service.puts.isEmpty());
    client.close();
    assertThatThrownBy(get::get).hasCauseInstanceOf(ClientClosedException.class);
    assertThatThrownBy(put::get).hasCauseInstanceOf(OutcomeUnknownException.class);
    assertThatThrownBy(() -> client.put("a", 1)).isInstanceOf(ClientClosedException.class);
  }
}

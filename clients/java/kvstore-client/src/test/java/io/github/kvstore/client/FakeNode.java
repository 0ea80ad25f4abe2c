package io.github.kvstore.client;

import com.google.protobuf.Any;
import com.google.protobuf.Int32Value;
import com.google.rpc.ErrorInfo;
import io.github.kvstore.v1.KvServiceGrpc;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.function.Consumer;

/** A healthy gRPC server on a free loopback port, with a scripted key/value service. */
final class FakeNode implements AutoCloseable {
  private final Server server;
  private final int port;

  FakeNode(KvServiceGrpc.KvServiceImplBase service) {
    this(service, 0, builder -> {});
  }

  FakeNode(
      KvServiceGrpc.KvServiceImplBase service, int port, Consumer<NettyServerBuilder> customizer) {
    var health =
        ServerServiceDefinition.builder("grpc.health.v1.Health")
            .addMethod(
                Router.HEALTH_CHECK,
                ServerCalls.asyncUnaryCall(
                    (request, out) -> respond(out, Int32Value.of(Router.SERVING))))
            .build();
    var builder =
        NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), port))
            .addService(service)
            .addService(health);
    customizer.accept(builder);
    try {
      server = builder.build().start();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    this.port = server.getPort();
  }

  int port() {
    return port;
  }

  String address() {
    return "127.0.0.1:" + port;
  }

  static <T> void respond(StreamObserver<T> out, T response) {
    out.onNext(response);
    out.onCompleted();
  }

  /** Returns an error as a real node would send it. */
  static StatusRuntimeException error(Code code, String reason, Any... details) {
    return StatusProto.toStatusRuntimeException(
        com.google.rpc.Status.newBuilder()
            .setCode(code.value())
            .setMessage("scripted " + reason)
            .addDetails(
                Any.pack(ErrorInfo.newBuilder().setDomain("kvstore").setReason(reason).build()))
            .addAllDetails(List.of(details))
            .build());
  }

  @Override
  public void close() {
    try {
      server.shutdownNow().awaitTermination();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}

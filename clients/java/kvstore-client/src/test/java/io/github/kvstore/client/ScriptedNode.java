package io.github.kvstore.client;

import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.GrantLeaseResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PipelineRequest;
import io.github.kvstore.v1.PipelineResponse;
import io.github.kvstore.v1.PipelineServiceGrpc;
import io.github.kvstore.v1.PipelinedCall;
import io.github.kvstore.v1.PipelinedResult;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RangeResponse;
import io.github.kvstore.v1.RenewLeasesRequest;
import io.github.kvstore.v1.RenewLeasesResponse;
import io.github.kvstore.v1.RevokeLeaseRequest;
import io.github.kvstore.v1.RevokeLeaseResponse;
import io.github.kvstore.v1.WatchRequest;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.StreamObserver;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicLong;

/** A fake node that hands each call to the test, which then responds step by step. */
final class ScriptedNode extends KvServiceGrpc.KvServiceImplBase implements AutoCloseable {
  /** A received request, and the stream for its responses. */
  record Exchange<Q, R>(
      Q request, ServerCallStreamObserver<R> out, CompletableFuture<Void> cancelled) {
    Exchange<Q, R> send(R response) {
      out.onNext(response);
      return this;
    }

    void respond(R response) {
      FakeNode.respond(out, response);
    }

    void fail(Code code, String reason) {
      out.onError(FakeNode.error(code, reason));
    }

    void drop() {
      out.onError(Status.UNAVAILABLE.asException());
    }
  }

  /** The calls of one method that the test has not taken yet. */
  static final class Inbox<Q, R> {
    final BlockingQueue<Exchange<Q, R>> queue = new LinkedBlockingQueue<>();

    Exchange<Q, R> take() throws InterruptedException {
      return queue.take();
    }

    private void add(Q request, StreamObserver<R> out) {
      var exchange =
          new Exchange<>(request, (ServerCallStreamObserver<R>) out, new CompletableFuture<>());
      exchange.out().setOnCancelHandler(() -> exchange.cancelled().complete(null));
      queue.add(exchange);
    }
  }

  final Inbox<WatchRequest, WatchResponse> watches = new Inbox<>();
  final Inbox<RangeRequest, RangeResponse> ranges = new Inbox<>();
  final Inbox<PutRequest, PutResponse> puts = new Inbox<>();
  final Inbox<RenewLeasesRequest, RenewLeasesResponse> renewals = new Inbox<>();
  final Inbox<BlockingQueue<PipelinedCall>, PipelineResponse> streams = new Inbox<>();
  final BlockingQueue<Long> revoked = new LinkedBlockingQueue<>();
  final AtomicLong grantsToIgnore = new AtomicLong();
  final BlockingQueue<Integer> grantedTtls = new LinkedBlockingQueue<>();
  volatile String lockTtl;

  /** Unless this is set, the node accepts only the streams of sessions, so calls are unary. */
  volatile boolean servesPipelines;

  /** The headers of the latest RPC. */
  volatile String authorization;

  volatile String traceparent;

  private final AtomicLong lastLease = new AtomicLong();
  final FakeNode server =
      new FakeNode(
          this,
          0,
          builder ->
              builder
                  .addService(new Streams())
                  .intercept(new StreamHeaders())
                  .intercept(new LockTtlHeader()));

  static PipelineResponse stored(int index, long version) {
    var response = PutResponse.newBuilder().setVersion(version).build();
    return PipelineResponse.newBuilder()
        .addResults(
            PipelinedResult.newBuilder().setIndex(index).setResponse(response.toByteString()))
        .build();
  }

  /** Makes a call, after which the client's next call opens a stream and does not wait for it. */
  void warmUp(AsyncKvClient client) throws Exception {
    Transport transport = client.transport;
    // On a busy machine, the first connection can take longer than calls wait for a stream.
    transport.invoke(transport.calls().ring(), client.timeout).get();
    var put =
        transport.invoke(transport.calls().put("a", 1, PutOptions.defaults()), client.timeout);
    var stream = streams.take();
    stream.request().take();
    stream.send(stored(0, 1));
    put.get();
    stream.out().onCompleted();
    // The response follows the end of the stream on the same connection.
    transport.invoke(transport.calls().ring(), client.timeout).get();
  }

  @Override
  public void watch(WatchRequest request, StreamObserver<WatchResponse> out) {
    watches.add(request, out);
  }

  @Override
  public void range(RangeRequest request, StreamObserver<RangeResponse> out) {
    ranges.add(request, out);
  }

  @Override
  public void put(PutRequest request, StreamObserver<PutResponse> out) {
    puts.add(request, out);
  }

  @Override
  public void renewLeases(RenewLeasesRequest request, StreamObserver<RenewLeasesResponse> out) {
    renewals.add(request, out);
  }

  @Override
  public void getRing(GetRingRequest request, StreamObserver<GetRingResponse> out) {
    FakeNode.respond(out, GetRingResponse.getDefaultInstance());
  }

  @Override
  public void grantLease(GrantLeaseRequest request, StreamObserver<GrantLeaseResponse> out) {
    if (grantsToIgnore.getAndDecrement() > 0) {
      return;
    }

    grantedTtls.add(request.getTtl());
    FakeNode.respond(
        out, GrantLeaseResponse.newBuilder().setId(lastLease.incrementAndGet()).build());
  }

  @Override
  public void revokeLease(RevokeLeaseRequest request, StreamObserver<RevokeLeaseResponse> out) {
    revoked.add(request.getId());
    FakeNode.respond(out, RevokeLeaseResponse.getDefaultInstance());
  }

  @Override
  public void close() {
    server.close();
  }

  private final class Streams extends PipelineServiceGrpc.PipelineServiceImplBase {
    @Override
    public StreamObserver<PipelineRequest> multiplex(StreamObserver<PipelineResponse> out) {
      BlockingQueue<PipelinedCall> calls = new LinkedBlockingQueue<>();
      streams.add(calls, out);
      return new StreamObserver<>() {
        @Override
        public void onNext(PipelineRequest request) {
          calls.addAll(request.getCallsList());
        }

        @Override
        public void onError(Throwable error) {}

        @Override
        public void onCompleted() {}
      };
    }
  }

  private final class LockTtlHeader implements ServerInterceptor {
    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
      return next.startCall(
          new io.grpc.ForwardingServerCall.SimpleForwardingServerCall<>(call) {
            @Override
            public void sendHeaders(Metadata response) {
              if (lockTtl != null
                  && getMethodDescriptor().equals(KvServiceGrpc.getGetRingMethod())) {
                response.put(
                    Metadata.Key.of("kvstore-lock-ttl", Metadata.ASCII_STRING_MARSHALLER), lockTtl);
              }
              super.sendHeaders(response);
            }
          },
          headers);
    }
  }

  /** A real node sends a stream's headers at once, but grpc-java waits for the first response. */
  private final class StreamHeaders implements ServerInterceptor {
    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
      authorization =
          headers.get(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER));
      traceparent = headers.get(Metadata.Key.of("traceparent", Metadata.ASCII_STRING_MARSHALLER));
      if (!call.getMethodDescriptor().equals(PipelineServiceGrpc.getMultiplexMethod())) {
        return next.startCall(call, headers);
      }
      if (!servesPipelines && !headers.containsKey(SessionStream.ORDERED)) {
        call.close(Status.UNIMPLEMENTED, new Metadata());
        return new ServerCall.Listener<>() {};
      }

      var offer = new Metadata();
      offer.put(RequestIds.SEQUENCES, "1");
      call.sendHeaders(offer);
      return next.startCall(
          new io.grpc.ForwardingServerCall.SimpleForwardingServerCall<>(call) {
            @Override
            public void sendHeaders(Metadata repeated) {}
          },
          headers);
    }
  }
}

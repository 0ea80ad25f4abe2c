package io.github.kvstore.client;

import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.GrantLeaseResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RangeResponse;
import io.github.kvstore.v1.RenewLeasesRequest;
import io.github.kvstore.v1.RenewLeasesResponse;
import io.github.kvstore.v1.RevokeLeaseRequest;
import io.github.kvstore.v1.RevokeLeaseResponse;
import io.github.kvstore.v1.SessionRequest;
import io.github.kvstore.v1.SessionResponse;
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
  final Inbox<BlockingQueue<SessionRequest>, SessionResponse> sessions = new Inbox<>();
  final BlockingQueue<Long> revoked = new LinkedBlockingQueue<>();
  final AtomicLong grantsToIgnore = new AtomicLong();
  final BlockingQueue<Integer> grantedTtls = new LinkedBlockingQueue<>();
  volatile String lockTtl;
  private final AtomicLong lastLease = new AtomicLong();
  final FakeNode server =
      new FakeNode(
          this,
          0,
          builder -> builder.intercept(new EagerSessionHeaders()).intercept(new LockTtlHeader()));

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
  public StreamObserver<SessionRequest> session(StreamObserver<SessionResponse> out) {
    BlockingQueue<SessionRequest> requests = new LinkedBlockingQueue<>();
    sessions.add(requests, out);
    return new StreamObserver<>() {
      @Override
      public void onNext(SessionRequest request) {
        requests.add(request);
      }

      @Override
      public void onError(Throwable error) {}

      @Override
      public void onCompleted() {}
    };
  }

  @Override
  public void close() {
    server.close();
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

  /** A real node sends a session's headers at once, but grpc-java waits for the first response. */
  private static final class EagerSessionHeaders implements ServerInterceptor {
    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
      if (!call.getMethodDescriptor().equals(KvServiceGrpc.getSessionMethod())) {
        return next.startCall(call, headers);
      }
      call.sendHeaders(new Metadata());
      return next.startCall(
          new io.grpc.ForwardingServerCall.SimpleForwardingServerCall<>(call) {
            @Override
            public void sendHeaders(Metadata repeated) {}
          },
          headers);
    }
  }
}

package io.github.kvstore.client;

import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.GetResponse;
import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.grpc.stub.StreamObserver;
import java.util.List;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;

/** Records unary requests, and responds with queued failures before it succeeds. */
class ScriptedService extends KvServiceGrpc.KvServiceImplBase {
  final List<PutRequest> puts = new CopyOnWriteArrayList<>();
  final AtomicInteger gets = new AtomicInteger();
  final ConcurrentLinkedQueue<Throwable> failures = new ConcurrentLinkedQueue<>();
  volatile GetRingResponse ring = GetRingResponse.getDefaultInstance();
  volatile String value = "1";
  volatile boolean frozen;

  @Override
  public void put(PutRequest request, StreamObserver<PutResponse> out) {
    puts.add(request);
    respond(out, PutResponse.newBuilder().setVersion(7).build());
  }

  @Override
  public void get(GetRequest request, StreamObserver<GetResponse> out) {
    respond(
        out,
        GetResponse.newBuilder()
            .setKey(request.getKey())
            .setValue(value)
            .setVersion(gets.incrementAndGet())
            .build());
  }

  @Override
  public void getRing(GetRingRequest request, StreamObserver<GetRingResponse> out) {
    FakeNode.respond(out, ring);
  }

  <T> void respond(StreamObserver<T> out, T response) {
    Throwable failure = failures.poll();
    if (failure != null) {
      out.onError(failure);
    } else if (!frozen) {
      FakeNode.respond(out, response);
    }
  }
}

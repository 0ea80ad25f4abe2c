package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.GetResponse;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Context;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.stub.StreamObserver;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;

class ThreadingTest extends FakeNodeFixture {
  @Test
  void blockedCallbacksDoNotStallOtherCalls() throws Exception {
    var attached = new CompletableFuture<Void>();
    KvClient client =
        connect(
            serve(
                new ScriptedService() {
                  @Override
                  public void get(GetRequest request, StreamObserver<GetResponse> out) {
                    attached.join();
                    super.get(request, out);
                  }
                }));
    var blocked = new CountDownLatch(32);
    var release = new CompletableFuture<Void>();
    own(() -> release.complete(null));
    for (int i = 0; i < 32; i++) {
      client
          .async()
          .get("a")
          .thenRun(() -> {
            blocked.countDown();
            release.join();
          });
    }
    attached.complete(null);
    blocked.await();
    assertThat(client.async().put("a", 1).get()).isEqualTo(7);
  }

  @Test
  void listenerRunsOncePerCallOffTheEventLoopAndMayThrow() throws Exception {
    var seen = new CopyOnWriteArrayList<String>();
    KvClient client =
        own(
            builder(serve(service))
                .listener((operation, duration, error) -> {
                  seen.add(operation + " " + error + " " + Thread.currentThread().getName());
                  throw new IllegalStateException("expected by the test");
                })
                .executor(task -> {
                  throw new RejectedExecutionException();
                })
                .build());
    service.failures.addAll(
        List.of(Status.UNAVAILABLE.asException(), FakeNode.error(Code.NOT_FOUND, "KEY_NOT_FOUND")));
    assertThat(client.async().get("a").get()).isEmpty();
    assertThat(seen).singleElement().asString().startsWith("Get null kvstore-worker-");
  }

  @Test
  void cancellingAFutureCancelsTheRpc() throws Exception {
    var received = new CompletableFuture<Context>();
    KvClient client =
        connect(
            serve(
                new ScriptedService() {
                  @Override
                  public void get(GetRequest request, StreamObserver<GetResponse> out) {
                    received.complete(Context.current());
                  }
                }));
    var get = client.async().withTimeout(Duration.ofHours(1)).get("a");
    Context rpc = received.get();
    get.cancel(false);
    await(rpc::isCancelled);
  }

  @Test
  void interruptedWriteHasAnUnknownOutcome() {
    Thread caller = Thread.currentThread();
    KvClient client =
        connect(
            serve(
                new ScriptedService() {
                  @Override
                  public void put(PutRequest request, StreamObserver<PutResponse> out) {
                    caller.interrupt();
                  }
                }));
    assertThatThrownBy(() -> client.put("a", 1)).isInstanceOf(OutcomeUnknownException.class);
    assertThat(Thread.interrupted()).isTrue();
  }

  @Test
  void everyUnaryAttemptSeesTheCallersContextButNotItsCancellation() {
    Context.Key<String> trace = Context.key("trace");
    var seen = new CopyOnWriteArrayList<String>();
    var interceptor =
        new ClientInterceptor() {
          @Override
          public <Q, R> ClientCall<Q, R> interceptCall(
              MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
            seen.add(trace.get());
            return next.newCall(method, options);
          }
        };
    KvClient client =
        own(builder(serve(service)).pipelining(false).interceptor(interceptor).build());
    service.failures.add(Status.UNAVAILABLE.asException());
    var context = Context.current().withValue(trace, "t").withCancellation();
    context.cancel(null);
    context.run(() -> client.get("a"));
    assertThat(seen).containsExactly("t", "t");
  }

  @Test
  void blockingCallsOnANetworkThreadFailBeforeSending() throws Exception {
    List<Consumer<KvClient>> calls =
        List.of(
            client -> client.put("a", 1),
            client -> client.lock("a"),
            client -> client.cache("a"),
            client -> client.watch(WatchOptions.all()),
            client -> client.scan(KeyRange.all()).forEach(entry -> {}),
            KvClient::session);

    for (Consumer<KvClient> call : calls) {
      assertThatThrownBy(() -> runInCallback(Runnable::run, call))
          .hasMessageContaining("would deadlock");
    }
    assertThat(service.puts).isEmpty();
  }

  @Test
  void blockingCallsWorkOnTheOnlyThreadOfAnExecutor() throws Exception {
    var executor = Executors.newSingleThreadExecutor();
    own(executor::shutdownNow);

    runInCallback(executor, client -> client.put("a", 1));
    assertThat(service.puts).hasSize(1);
  }

  private void runInCallback(Executor executor, Consumer<KvClient> action) throws Exception {
    var attached = new CompletableFuture<Void>();
    var delayed =
        new ScriptedService() {
          @Override
          public void get(GetRequest request, StreamObserver<GetResponse> out) {
            attached.join();
            super.get(request, out);
          }

          @Override
          public void put(PutRequest request, StreamObserver<PutResponse> out) {
            service.put(request, out);
          }
        };
    KvClient client = own(builder(serve(delayed)).executor(executor).build());

    var callback = client.async().get("a").thenRun(() -> action.accept(client));
    attached.complete(null);
    callback.get();
  }
}

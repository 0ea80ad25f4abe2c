package io.github.kvstore.client;

import io.github.kvstore.client.CallHook.Trace;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.time.Duration;
import java.time.InstantSource;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;

/**
 * The state that all views of a client share: endpoints, routing and lifecycle.
 *
 * <p>Responses arrive on a Netty event loop, which runs no callbacks, codecs or hooks. A blocking
 * call finishes on its own thread and an asynchronous call on the executor, so either needs only
 * one thread switch per response.
 */
final class Transport {
  private final Settings settings;
  private final Calls calls;
  private final List<Node> endpoints;
  private final AtomicReference<Node> preferred;
  private final Router router;
  private final Hedger hedger = new Hedger(this);
  private final RequestIds requestIds = new RequestIds(InstantSource.system());
  private final DefaultLockTtl defaultLockTtl = new DefaultLockTtl();
  private final RunningJobs runningJobs = new RunningJobs();
  private final Map<Object, Runnable> closeHooks = new ConcurrentHashMap<>();
  private final AtomicBoolean closed = new AtomicBoolean();
  private final AtomicBoolean connecting = new AtomicBoolean();

  Transport(Settings settings) {
    this.settings = settings;
    calls = new Calls(settings.json());
    endpoints =
        settings.endpoints().stream()
            .distinct()
            .map(address -> new Node(this, address, settings))
            .toList();
    preferred = new AtomicReference<>(endpoints.get(0));
    router = new Router(this, settings);
  }

  Json json() {
    return settings.json();
  }

  SecurityDirectory security() {
    return settings.security();
  }

  Calls calls() {
    return calls;
  }

  Duration timeout() {
    return settings.timeout();
  }

  Router router() {
    return router;
  }

  Hedger hedger() {
    return hedger;
  }

  RequestIds requestIds() {
    return requestIds;
  }

  DefaultLockTtl defaultLockTtl() {
    return defaultLockTtl;
  }

  RunningJobs runningJobs() {
    return runningJobs;
  }

  List<Node> endpoints() {
    return endpoints;
  }

  /** Returns the endpoint that receives unrouted calls. */
  Node endpoint() {
    return preferred.get();
  }

  /** Returns the executor for application code, which never rejects a task. */
  Executor executor() {
    return this::dispatch;
  }

  private void dispatch(Runnable task) {
    try {
      settings.executor().execute(task);
    } catch (RejectedExecutionException e) {
      Threads.POOL.execute(task);
    }
  }

  /** Runs a task, which must not block, after a delay, even if the client is closed by then. */
  Future<?> schedule(Runnable task, long nanos) {
    return Threads.schedule(task, nanos);
  }

  /** Starts a call with retries. The future completes on an event loop or the timer. */
  <R> CompletableFuture<R> invoke(Call<?, R, ?> call, Duration timeout) {
    return invoke(call, timeout, Traces.NONE);
  }

  private <R> CompletableFuture<R> invoke(Call<?, R, ?> call, Duration timeout, Trace trace) {
    return new UnaryCall<>(this, call, trace, timeout, null).start();
  }

  /** Like {@link #invoke}, for a read so cheap that a slow response suggests a frozen node. */
  <R> CompletableFuture<R> invokeWithFailoverLimit(Call<?, R, ?> call, Duration timeout) {
    return new UnaryCall<>(this, call, Traces.NONE, timeout, new FailoverLimit(this, timeout))
        .start();
  }

  /** Makes a blocking call. */
  <R, T> T execute(Call<?, R, T> call, Duration timeout) {
    return execute(call, timeout, future -> {});
  }

  /** Makes a blocking call, and passes {@code onStart} a future that cancels the call. */
  <R, T> T execute(Call<?, R, T> call, Duration timeout, Consumer<Future<?>> onStart) {
    Threads.checkMayBlock();
    if (Thread.currentThread().isInterrupted()) {
      throw Errors.interrupted();
    }
    Trace trace = startTrace(call);
    CompletableFuture<R> future = invoke(call, timeout, trace);
    onStart.accept(future);
    R response = null;
    KvException error = null;
    try {
      response = Futures.await(future);
    } catch (CancellationException e) {
      error = abandoned(call, "the call was cancelled");
    } catch (KvException e) {
      error =
          e.code() == Code.CANCELLED && Thread.currentThread().isInterrupted()
              ? abandoned(call, "the thread was interrupted")
              : e;
      if (call.isFailure(error)) {
        error.fillInStackTrace(); // Shows the application's frames instead of Netty's.
      }
    }
    return finish(call, trace, response, error);
  }

  /** Makes an asynchronous call, whose future completes on the executor. */
  <R, T> CompletableFuture<T> submit(Call<?, R, T> call, Duration timeout) {
    Trace trace = startTrace(call);
    CompletableFuture<R> future = invoke(call, timeout, trace);
    var result = new CompletableFuture<T>();
    result.whenComplete((value, error) -> future.cancel(false));
    future.whenComplete((response, thrown) ->
        dispatch(() -> {
          try {
            KvException error =
                thrown instanceof CancellationException
                    ? abandoned(call, "the call was cancelled")
                    : (KvException) thrown;
            result.complete(finish(call, trace, response, error));
          } catch (Throwable e) {
            result.completeExceptionally(e);
          }
        }));
    return result;
  }

  private static KvException abandoned(Call<?, ?, ?> call, String message) {
    return call.isWrite()
        ? Errors.outcomeUnknown(Code.CANCELLED, message)
        : Errors.cancelled(message);
  }

  /** Runs the hooks for a call of the application, which must later reach {@link #finish}. */
  Trace startTrace(Call<?, ?, ?> call) {
    return Traces.start(settings.hooks(), call);
  }

  /** Reports the end of a call to the hooks, and then decodes its response or throws its error. */
  static <R, T> T finish(Call<?, R, T> call, Trace trace, R response, KvException error) {
    trace.onEnd().accept(call.isFailure(error) ? error : null);
    return call.result(response, error);
  }

  /** Completes once {@link #defaultLockTtl} is known, and calls GetRing if it is not known yet. */
  CompletableFuture<?> learnLockTtl(Duration timeout) {
    return defaultLockTtl.isKnown()
        ? CompletableFuture.completedFuture(null)
        : invokeWithFailoverLimit(calls.ring(), timeout);
  }

  /** Creates a streaming call, whose listener must not block. */
  <Q, R> ClientCall<Q, R> newStream(Node node, MethodDescriptor<Q, R> method) {
    return new PooledStream<>(node, method, endpoints.size() > 1);
  }

  /** Converts the status of a call from {@link #newStream}. */
  KvException errorOf(Status status, Metadata trailers, boolean write) {
    return errorOf(
        status, trailers, write, trailers == null || !trailers.containsKey(PooledStream.UNSENT));
  }

  /** Converts the status of an attempt. A write that was not sent cannot have been applied. */
  KvException errorOf(Status status, Metadata trailers, boolean write, boolean sent) {
    String expiry = sent ? null : security().expiry();
    Status explained = expiry == null ? status : status.withDescription(expiry);

    KvException error = Errors.of(explained, trailers, write && sent);
    if (isClosed() && error.reason().isEmpty()) {
      return write && sent
          ? Errors.outcomeUnknown(Code.CANCELLED, "the client is closed")
          : Errors.closed("the client");
    }
    error.unsent = !sent && status.getCode() != Code.CANCELLED;
    return error;
  }

  /** Steers later calls away from a node after a timeout or a retryable error. */
  void failedAt(Node node, KvException error) {
    if (!Errors.isRetryable(error) && error.code() != Code.DEADLINE_EXCEEDED) {
      return;
    }
    preferred.compareAndSet(node, endpoints.get((endpoints.indexOf(node) + 1) % endpoints.size()));
    if (error.code() != Code.RESOURCE_EXHAUSTED) {
      router.failedAt(node);
    }
  }

  /** Steers later calls away from a silent node. */
  void avoid(Node silent, Node substitute) {
    Node next = endpoints.get((endpoints.indexOf(silent) + 1) % endpoints.size());
    preferred.compareAndSet(silent, endpoints.contains(substitute) ? substitute : next);
    router.failedAt(silent);
  }

  /**
   * Starts to connect to all endpoints. This uses a worker thread, because building TLS contexts
   * would delay the caller's failover. Concurrent requests are coalesced.
   */
  void connectToEndpoints() {
    if (connecting.compareAndSet(false, true)) {
      Threads.POOL.execute(() -> {
        try {
          endpoints.forEach(node -> node.unary.connect());
        } finally {
          connecting.set(false);
        }
      });
    }
  }

  boolean isClosed() {
    return closed.get();
  }

  /** Runs a hook when the client closes, or now if it is closed. Returns the unregister action. */
  Runnable onClose(Runnable hook) {
    var key = new Object();
    closeHooks.put(key, hook);
    if (isClosed()) {
      runHook(key);
    }
    return () -> closeHooks.remove(key);
  }

  private void runHook(Object key) {
    Runnable hook = closeHooks.remove(key);
    if (hook != null) {
      hook.run();
    }
  }

  void close() {
    if (closed.getAndSet(true)) {
      return;
    }
    try {
      closeHooks.keySet().forEach(this::runHook);
    } finally {
      router.close();
      endpoints.forEach(Node::close);
    }
  }
}

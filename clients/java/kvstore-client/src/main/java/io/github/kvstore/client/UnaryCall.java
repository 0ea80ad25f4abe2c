package io.github.kvstore.client;

import com.google.protobuf.InvalidProtocolBufferException;
import io.github.kvstore.client.CallHook.Trace;
import io.github.kvstore.v1.PipelinedResult;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/**
 * One unary call with its attempts, which run one at a time: first at the routed follower and
 * leader, if any, and then at the endpoints. An attempt at a silent node also has a hedge.
 */
final class UnaryCall<Q, R> {
  private final Transport transport;
  private final Call<Q, R, ?> call;
  private final RequestIds.Id requestId; // null unless the client generates it here
  private final Trace trace;
  private final long timeoutNanos; // includes the wait of a long poll
  private final long deadline;
  private final Retries retries;
  private final FailoverLimit failover; // null if an endpoint gets all the remaining time

  private final Context context = Context.current();
  private final CompletableFuture<R> result = new CompletableFuture<>();
  private Node follower;
  private Node leader;
  private volatile Attempt current;
  private volatile Attempt hedge;

  UnaryCall(
      Transport transport,
      Call<Q, R, ?> call,
      Trace trace,
      Duration timeout,
      FailoverLimit failover) {
    this.transport = transport;
    this.requestId = call.needsRequestId() ? transport.requestIds().next() : null;
    this.call = requestId == null ? call : call.withRequestId(requestId.text());
    this.trace = trace;
    this.timeoutNanos = timeout.toNanos() + call.pollTime().toNanos();
    this.deadline = System.nanoTime() + timeoutNanos;
    this.retries = new Retries(transport, deadline);
    this.failover = failover;
  }

  CompletableFuture<R> start() {
    transport.runningJobs().observe(call.request(), result);

    Router router = transport.router();
    RoutingHint hint = RoutingHint.of(call.request());
    Router.Route route = router.begin(hint);
    follower = route.follower();
    leader = route.leader();
    result.whenComplete((response, error) -> {
      router.end(hint);
      cancelIfAbandoned();
    });
    attempt();
    return result;
  }

  private void cancelIfAbandoned() {
    Attempt attempt = current;
    Attempt duplicate = hedge;
    if (attempt != null && (result.isCancelled() || (duplicate != null && result.isDone()))) {
      attempt.cancel("the call was cancelled");
      if (duplicate != null) {
        duplicate.cancel("the call was cancelled");
      }
    }
  }

  private void attempt() {
    if (result.isDone()) {
      return;
    }
    long remaining = deadline - System.nanoTime();
    if (transport.isClosed() || remaining <= 0) {
      fail(
          transport.isClosed()
              ? Errors.closed("the client")
              : Errors.deadlineExceeded("the call timed out before the request was sent"));
      return;
    }
    Attempt attempt;
    if (call.isLongPoll()) {
      // A retry repeats the whole wait, so the remaining time would not be enough.
      attempt = new Attempt(transport.endpoint(), timeoutNanos, false);
    } else if (follower != null) {
      // Keep half of the time for the leader, so that a frozen follower fails no call.
      attempt = new Attempt(follower, remaining / 2, true);
      follower = null;
    } else if (failover != null && failover.nanos() < remaining) {
      attempt = new Attempt(transport.endpoint(), failover.nanos(), true);
    } else {
      attempt = new Attempt(leader != null ? leader : transport.endpoint(), remaining, false);
      leader = null;
    }
    current = attempt;
    if (call.mayHedge()) {
      transport.hedger().watch(attempt);
    }
    if (!attempt.node.pipeline.add(attempt)) {
      sendUnary(attempt);
    }
  }

  private void sendUnary(Attempt attempt) {
    // Keeps the caller's values, but not the cancellation of a surrounding server call.
    Context forked = context.fork();
    Context previous = forked.attach();
    try {
      attempt.send();
      cancelIfAbandoned();
    } catch (RuntimeException | LinkageError e) {
      attempt.end();
      // An interceptor failed, or the class path has mismatched gRPC versions.
      String message = "cannot start the call: " + e;
      KvException error =
          attempt.sendDetector.isSent() && call.isWrite()
              ? Errors.outcomeUnknown(Code.INTERNAL, message)
              : new KvException(Code.INTERNAL, "", message, Map.of());
      error.initCause(e);
      fail(error);
    } finally {
      forked.detach(previous);
    }
  }

  private void fail(KvException error) {
    result.completeExceptionally(retries.finalError(error));
  }

  private void retry(Attempt failed, KvException error) {
    if (failed.original != null) {
      if (Errors.isRetryable(error) || error instanceof DeadlineExceededException) {
        transport.hedger().watch(failed.original);
      } else {
        fail(error);
      }
      return;
    }
    if (failed.retryOnTimeout && error instanceof DeadlineExceededException) {
      if (failover != null) {
        failover.recordTimeout();
      }
      transport.failedAt(failed.node, error);
      attemptAfter(0);
      return;
    }
    try {
      attemptAfter(retries.failed(failed.node, error));
    } catch (KvException last) {
      result.completeExceptionally(last);
    }
  }

  /** Waits for the delay, or until the client is closed. */
  private void attemptAfter(long nanos) {
    var due = new CompletableFuture<Void>();
    Runnable unregister = transport.onClose(() -> due.complete(null));
    due.thenRun(unregister).thenRun(this::attempt);
    Threads.schedule(() -> due.complete(null), nanos);
  }

  private final class Attempt extends ClientCall.Listener<R>
      implements Pipeline.Attempt, Hedger.Wait {
    private final Node node;
    private final long limit;
    private final boolean retryOnTimeout;

    // Set only after the request is written, because ClientCall is not thread-safe.
    private final AtomicReference<ClientCall<Q, R>> cancellable = new AtomicReference<>();
    private final SendDetector sendDetector = new SendDetector();
    private R response;
    private Attempt original; // the attempt that this one duplicates, or null
    private volatile boolean hasEnded;

    Attempt(Node node, long nanos, boolean retryOnTimeout) {
      this.node = node;
      this.limit = System.nanoTime() + nanos;
      this.retryOnTimeout = retryOnTimeout;
    }

    @Override
    public Call<?, ?, ?> call() {
      return call;
    }

    @Override
    public Trace trace() {
      return trace;
    }

    @Override
    public long deadline() {
      return limit;
    }

    @Override
    public int timeoutMillis() {
      return Math.clamp(Math.ceilDiv(limit - System.nanoTime(), 1_000_000), 1, Integer.MAX_VALUE);
    }

    @Override
    public Node node() {
      return node;
    }

    @Override
    public boolean isOver() {
      return hasEnded || result.isDone();
    }

    @Override
    public void hedge(Node substitute) {
      // The attempt sets `hasEnded` before it reads the outcome, so no hedge is sent unnoticed.
      if (call.isWrite() && !isOver()) {
        retries.hedgedWrite();
      }
      if (!isOver() && !transport.isClosed()) {
        var duplicate = new Attempt(substitute, deadline - System.nanoTime(), false);
        duplicate.original = this;
        hedge = duplicate;
        sendUnary(duplicate);
      }
    }

    /** Ends the attempt's part in hedging. */
    void end() {
      hasEnded = true;
      transport.hedger().forget(this);
    }

    void send() {
      Metadata headers = node.headers();
      transport.router().addEpoch(headers);
      Traces.addHeaders(trace, headers);
      ClientCall<Q, R> rpc =
          node.unary.newCall(
              call.method(),
              CallOptions.DEFAULT
                  .withDeadlineAfter(limit - System.nanoTime(), TimeUnit.NANOSECONDS)
                  .withStreamTracerFactory(sendDetector));
      rpc.start(this, headers);
      rpc.request(2); // The second slot lets a malformed response reach onClose.
      rpc.sendMessage(call.request());
      rpc.halfClose();
      cancellable.set(rpc);
      if (!sendDetector.isSent() && transport.endpoints().size() > 1) {
        // A frozen node accepts TCP connections, and gRPC has no timeout for the HTTP/2 handshake.
        Future<?> timer =
            Threads.schedule(this::cancelIfUnsent, Connection.CONNECT_TIMEOUT.toNanos());
        result.whenComplete((value, error) -> timer.cancel(false));
      }
    }

    private void cancelIfUnsent() {
      if (!sendDetector.isSent()) {
        cancel("the connection attempt timed out");
      }
    }

    void cancel(String message) {
      ClientCall<Q, R> rpc = cancellable.getAndSet(null);
      if (rpc != null) {
        rpc.cancel(message, null);
      }
    }

    @Override
    public void onHeaders(Metadata headers) {
      transport.router().observeEpoch(headers);
      transport.defaultLockTtl().observe(call.method(), headers);
    }

    @Override
    public void onMessage(R message) {
      response = message;
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      Threads.markResponseThread();
      if (status.isOk() && response != null) {
        succeed(response);
      } else {
        onFailure(status, trailers, sendDetector.isSent());
      }
    }

    @Override
    public boolean isAbandoned() {
      return result.isDone();
    }

    @Override
    public void onResult(PipelinedResult outcome) {
      if (outcome.hasResponse()) {
        try {
          succeed(call.parseResponse(outcome.getResponse()));
        } catch (InvalidProtocolBufferException e) {
          Status status = Status.INTERNAL.withDescription(node + " sent an invalid response");
          onFailure(status.withCause(e), new Metadata(), /* sent= */ true);
        }
      } else if (result.isDone()) {
        end();
      } else if (outcome.hasStatus()) {
        end();
        retry(this, Errors.of(outcome.getStatus(), call.isWrite()));
      } else if (outcome.hasDeclined()) {
        sendUnary(this);
      } else {
        onFailure(Status.OK, new Metadata(), /* sent= */ true);
      }
    }

    private void succeed(R message) {
      end();
      // The release comes first, so that the caller's next write finds the slot.
      if (requestId != null && !result.isDone()) {
        requestId.release();
      }
      if (result.complete(message) && hedge != null && hedge.original == this) {
        transport.hedger().pause();
      }
    }

    @Override
    public void onFailure(Status status, Metadata trailers, boolean sent) {
      end();
      if (!result.isDone()) {
        transport.router().observeEpoch(trailers);
        KvException error =
            transport.errorOf(explain(status, sent), trailers, call.isWrite(), sent);
        retry(this, error);
      }
    }

    private Status explain(Status status, boolean sent) {
      if (status.isOk()) {
        return Status.INTERNAL.withDescription(node + " sent no response");
      }
      if (sent) {
        return status;
      }
      if (status.getCode() == Code.DEADLINE_EXCEEDED && node.unary.isReady()) {
        return status.withDescription(
            node + " did not accept the call in time, so nothing was sent");
      }
      return status.withDescription(
          "no connection to "
              + node
              + ", so nothing was sent (check the address and its scheme): "
              + status.getDescription());
    }
  }
}

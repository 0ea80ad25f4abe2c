package io.github.kvstore.client;

import com.google.protobuf.InvalidProtocolBufferException;
import io.github.kvstore.v1.PipelineServiceGrpc;
import io.github.kvstore.v1.PipelinedResult;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Supplier;

/**
 * Opens an ordered {@link CallStream} with failover, and fails its operations when it ends. All
 * state changes run in {@code serial}.
 */
final class SessionStream {
  static final Metadata.Key<String> ORDERED =
      Metadata.Key.of("kvstore-ordered", Metadata.ASCII_STRING_MARSHALLER);

  /** The count of certificate renewals just before the stream was opened. */
  final long renewals;

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> crash(error));
  private final CompletableFuture<SessionStream> opened = new CompletableFuture<>();
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final Set<Operation<?>> inFlight = new HashSet<>();
  private final Transport transport;
  private final Duration timeout;
  private final long openDeadline;
  private final Retries retries;
  private final FailoverLimit failover;
  private volatile Node node;
  private Listener listener; // null between attempts
  private CallStream<Operation<?>> stream; // null without an open stream
  private CompletableFuture<Boolean> drained; // null unless a drain is waiting
  private boolean lostOperations;
  private Supplier<KvException> rejection; // null while operations are accepted

  private SessionStream(Transport transport, Duration timeout) {
    this.transport = transport;
    this.timeout = timeout;
    this.renewals = transport.security().renewals();
    this.failover = new FailoverLimit(transport, timeout);
    this.openDeadline = System.nanoTime() + timeout.toNanos();
    this.retries = new Retries(transport, openDeadline);
  }

  static PendingResource<SessionStream> open(Transport transport, Duration timeout) {
    var session = new SessionStream(transport, timeout);
    return new PendingResource<>(
        session.start(),
        () -> session.serial.execute(() -> session.end(Status.OK, new Metadata())));
  }

  CompletableFuture<SessionStream> openSuccessor() {
    return new SessionStream(transport, timeout).start();
  }

  private CompletableFuture<SessionStream> start() {
    serial.execute(this::connect);
    limit(opened, timeout);
    return opened;
  }

  /** Completes once no operation is in flight, with whether every operation got its response. */
  CompletableFuture<Boolean> drain() {
    var result = new CompletableFuture<Boolean>();
    serial.execute(() -> {
      drained = result;
      reportIfDrained();
    });
    limit(result, timeout);
    return result;
  }

  private void reportIfDrained() {
    if (drained != null && inFlight.isEmpty()) {
      drained.complete(!lostOperations);
      drained = null;
    }
  }

  /** Steers the next session away from this node, and returns the operation's error. */
  KvException operationTimedOut(boolean write) {
    KvException error = Errors.of(timedOut(timeout), null, write);
    transport.failedAt(node, error);
    return error;
  }

  private static Status timedOut(Duration timeout) {
    return Status.DEADLINE_EXCEEDED.withDescription(
        "the session received no response within " + timeout.toMillis() + " ms");
  }

  <R> CompletableFuture<R> send(Call<?, R, ?> call, CallHook.Trace trace) {
    var operation = new Operation<>(call, trace);
    serial.execute(() -> {
      if (rejection != null) {
        operation.response.completeExceptionally(rejection.get());
      } else {
        inFlight.add(operation);
        stream.add(operation); // If the stream has just ended, `end` fails the operation.
      }
    });
    return operation.response;
  }

  /** Half-closes the stream, after which the server sends the remaining responses. */
  CompletableFuture<Void> finish(Duration timeout) {
    serial.execute(() -> {
      rejection = () -> Errors.closed("the session");
      if (stream != null) {
        stream.halfClose();
      }
    });
    limit(ended, timeout);
    return ended;
  }

  /** Ends the stream unless the future completes within the timeout. */
  private void limit(CompletableFuture<?> future, Duration timeout) {
    Runnable timeOut =
        () -> {
          if (!future.isDone()) {
            end(timedOut(timeout), new Metadata());
          }
        };
    Future<?> timer = transport.schedule(() -> serial.execute(timeOut), timeout.toNanos());
    future.whenComplete((result, error) -> timer.cancel(false));
  }

  private void connect() {
    if (!ended.isDone()) {
      node = transport.endpoint();
      var attempt = new Listener();
      listener = attempt;
      var headers = new Metadata();
      headers.put(ORDERED, "1");
      stream = new CallStream<>(transport, attempt, /* awaitsHeaders= */ true);
      stream.start(
          () -> transport.newStream(node, PipelineServiceGrpc.getMultiplexMethod()), headers);

      if (failover.nanos() < openDeadline - System.nanoTime()) {
        Future<?> timer =
            transport.schedule(() -> attempt.ifCurrent(this::failOver), failover.nanos());
        opened.whenComplete((session, error) -> timer.cancel(false));
      }
    }
  }

  /** Retries the opening on the next endpoint, which is safe because no operation was sent. */
  private void failOver() {
    if (opened.isDone()) {
      return;
    }

    String message = node + " did not accept the session in time";
    stream.cancel();
    transport.failedAt(node, Errors.deadlineExceeded(message));
    failover.recordTimeout();
    connect();
  }

  private <R> void receive(Operation<R> operation, PipelinedResult result) {
    try {
      if (result.hasResponse()) {
        operation.response.complete(operation.call.parseResponse(result.getResponse()));
      } else if (result.hasStatus()) {
        operation.response.completeExceptionally(
            Errors.of(result.getStatus(), operation.call.isWrite()));
      } else {
        throw new InvalidProtocolBufferException("it has neither a response nor an error");
      }
      inFlight.remove(operation);
      reportIfDrained();
    } catch (InvalidProtocolBufferException e) {
      Status status = Status.INTERNAL.withDescription(node + " sent an invalid result");
      end(status.withCause(e), new Metadata());
    }
  }

  private void closed(Status status, Metadata trailers) {
    stream = null;
    listener = null;
    if (opened.isDone()) {
      end(status, trailers);
    } else {
      transport.schedule(
          () -> serial.execute(this::connect),
          retries.failed(node, errorOf(status, trailers, false)));
    }
  }

  /** Handles an exception in {@code serial}, such as the final error of the opening retries. */
  private void crash(Throwable error) {
    if (!opened.completeExceptionally(error)) {
      end(Status.INTERNAL.withCause(error), new Metadata());
    }
  }

  private void end(Status status, Metadata trailers) {
    if (ended.isDone()) {
      return;
    }
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
    if (rejection == null) {
      rejection = () -> errorOf(status, trailers, false);
    }
    KvException error = errorOf(status, trailers, false);
    boolean clean = inFlight.isEmpty() && (status.isOk() || transport.isClosed());
    if (!clean) {
      transport.failedAt(node, error);
    }
    for (Operation<?> operation : inFlight) {
      operation.response.completeExceptionally(errorOf(status, trailers, operation.call.isWrite()));
    }
    lostOperations = !inFlight.isEmpty();
    inFlight.clear();
    reportIfDrained();
    opened.completeExceptionally(error);
    if (clean) {
      ended.complete(null);
    } else {
      ended.completeExceptionally(error);
    }
  }

  private KvException errorOf(Status status, Metadata trailers, boolean write) {
    return transport.errorOf(
        status.isOk() ? Status.UNAVAILABLE.withDescription("the node ended the session") : status,
        trailers,
        write);
  }

  private final class Operation<R> implements StreamedCall {
    final Call<?, R, ?> call;
    final CompletableFuture<R> response = new CompletableFuture<>();
    private final CallHook.Trace trace;
    private final RequestIds.Id requestId; // null unless the client generates it here

    Operation(Call<?, R, ?> call, CallHook.Trace trace) {
      this.requestId = call.needsRequestId() ? transport.requestIds().next() : null;
      this.call = requestId == null ? call : call.withRequestId(requestId.text());
      this.trace = trace;
    }

    @Override
    public Call<?, ?, ?> call() {
      return call;
    }

    @Override
    public CallHook.Trace trace() {
      return trace;
    }

    /** A write that the node gave up early could be overtaken by the next write to its key. */
    @Override
    public int timeoutMillis() {
      return 0;
    }

    @Override
    public boolean isAbandoned() {
      return false;
    }

    @Override
    public void onResult(PipelinedResult result) {
      if (requestId != null && result.hasResponse()) {
        requestId.release();
      }
      serial.execute(() -> receive(this, result));
    }
  }

  private final class Listener implements CallStream.Owner<Operation<?>> {
    /** Only the response headers confirm that the server has accepted the stream. */
    @Override
    public void onHeaders() {
      ifCurrent(() -> opened.complete(SessionStream.this));
    }

    @Override
    public void onClose(
        Status status, Metadata trailers, CallStream.Removed<Operation<?>> unfinished) {
      ifCurrent(() -> closed(status, trailers));
    }

    void ifCurrent(Runnable action) {
      serial.execute(() -> {
        if (listener == this) {
          action.run();
        }
      });
    }
  }
}

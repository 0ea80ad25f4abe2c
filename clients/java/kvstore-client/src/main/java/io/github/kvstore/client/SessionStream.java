package io.github.kvstore.client;

import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.Message;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.SessionRequest;
import io.github.kvstore.v1.SessionResponse;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.stream.Collectors;

/**
 * Opens a Session call and matches its responses to requests. All state changes run in {@code
 * serial}.
 */
final class SessionStream {
  /** The field of SessionRequest for each request type. Its response field has the same name. */
  private static final Map<Descriptor, FieldDescriptor> REQUEST_FIELDS =
      SessionRequest.getDescriptor().getFields().stream()
          .filter(field -> field.getRealContainingOneof() != null)
          .collect(Collectors.toUnmodifiableMap(FieldDescriptor::getMessageType, field -> field));

  private record InFlight(
      boolean write, FieldDescriptor field, CompletableFuture<Object> response) {}

  /** The count of certificate renewals just before the stream was opened. */
  final long renewals;

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> crash(error));
  private final CompletableFuture<SessionStream> opened = new CompletableFuture<>();
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final Map<Long, InFlight> inFlight = new HashMap<>();
  private final Transport transport;
  private final Duration timeout;
  private final long openDeadline;
  private final Retries retries;
  private final FailoverLimit failover;
  private volatile Node node;
  private Listener listener; // null between attempts
  private ClientCall<SessionRequest, SessionResponse> call; // null without an open stream
  private CompletableFuture<Boolean> drained; // null unless a drain is waiting
  private boolean lostOperations;
  private long lastId;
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
    var stream = new SessionStream(transport, timeout);
    return new PendingResource<>(
        stream.start(), () -> stream.serial.execute(() -> stream.end(Status.OK, new Metadata())));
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

  @SuppressWarnings("unchecked") // The response field has the type of the unary response.
  <R> CompletableFuture<R> send(Call<?, R, ?> unary) {
    FieldDescriptor field = REQUEST_FIELDS.get(((Message) unary.request()).getDescriptorForType());
    var request = SessionRequest.newBuilder().setField(field, unary.request());
    var response = new CompletableFuture<Object>();
    var operation =
        new InFlight(
            unary.isWrite(),
            SessionResponse.getDescriptor().findFieldByName(field.getName()),
            response);
    serial.execute(() -> {
      if (rejection != null) {
        response.completeExceptionally(rejection.get());
      } else {
        inFlight.put(++lastId, operation);
        call.sendMessage(request.setId(lastId).build());
      }
    });
    return (CompletableFuture<R>) response;
  }

  /** Half-closes the stream, after which the server sends the remaining responses. */
  CompletableFuture<Void> finish(Duration timeout) {
    serial.execute(() -> {
      rejection = () -> Errors.closed("the session");
      if (call != null) {
        call.halfClose();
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
      call = transport.newStream(node, KvServiceGrpc.getSessionMethod());
      var attempt = new Listener();
      listener = attempt;
      call.start(attempt, new Metadata());
      call.request(Integer.MAX_VALUE); // The session's window bounds the responses.

      if (failover.nanos() < openDeadline - System.nanoTime()) {
        Future<?> timer =
            transport.schedule(() -> attempt.ifCurrent(this::failOver), failover.nanos());
        opened.whenComplete((stream, error) -> timer.cancel(false));
      }
    }
  }

  /** Retries the opening on the next endpoint, which is safe because no operation was sent. */
  private void failOver() {
    if (opened.isDone()) {
      return;
    }

    String message = node + " did not accept the session in time";
    call.cancel(message, null);
    transport.failedAt(node, Errors.deadlineExceeded(message));
    failover.recordTimeout();
    connect();
  }

  private void receive(SessionResponse message) {
    InFlight operation = inFlight.get(message.getId());
    if (operation == null || !(message.hasStatus() || message.hasField(operation.field()))) {
      end(
          Status.INTERNAL.withDescription(
              "response " + message.getId() + " matches no operation in flight"),
          new Metadata());
      return;
    }
    inFlight.remove(message.getId());
    if (message.getId() % Integer.MAX_VALUE == 1) {
      call.request(Integer.MAX_VALUE); // gRPC has no unlimited demand, so stay ahead of the ids.
    }
    if (message.hasStatus()) {
      operation.response().completeExceptionally(Errors.of(message.getStatus(), operation.write()));
    } else {
      operation.response().complete(message.getField(operation.field()));
    }
    reportIfDrained();
  }

  private void closed(Status status, Metadata trailers) {
    call = null;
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
    if (call != null) {
      call.cancel("the client closed the session", null);
      call = null;
    }
    if (rejection == null) {
      rejection = () -> errorOf(status, trailers, false);
    }
    KvException error = errorOf(status, trailers, false);
    boolean clean = inFlight.isEmpty() && (status.isOk() || transport.isClosed());
    if (!clean) {
      transport.failedAt(node, error);
    }
    inFlight
        .values()
        .forEach(operation ->
            operation
                .response()
                .completeExceptionally(errorOf(status, trailers, operation.write())));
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

  private final class Listener extends ClientCall.Listener<SessionResponse> {
    /** Only the response headers confirm that the server has accepted the stream. */
    @Override
    public void onHeaders(Metadata headers) {
      ifCurrent(() -> opened.complete(SessionStream.this));
    }

    @Override
    public void onMessage(SessionResponse message) {
      ifCurrent(() -> receive(message));
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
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

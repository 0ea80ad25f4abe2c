package io.github.kvstore.client;

import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.WatchRequest;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/**
 * A reconnecting Watch call that occupies no thread.
 *
 * <p>Each {@link #next} requests one message, so HTTP/2 flow control holds back the server while
 * the consumer is busy. All state changes run in {@code serial}, and futures complete on network or
 * timer threads.
 */
final class WatchStream {
  /** Nodes send a heartbeat every 4 seconds. */
  private static final Duration SILENCE = Duration.ofSeconds(10);

  /** The limit doubles after each timeout, up to this maximum. */
  private static final long MAX_SILENCE_NANOS = TimeUnit.SECONDS.toNanos(90);

  /** By default only the retry count limits the start, because a large state takes time. */
  private static final long START_NANOS = TimeUnit.DAYS.toNanos(1);

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> end(error));
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final Transport transport;
  private final WatchCursor cursor;
  private final FailoverLimit failover;
  private final long minSilenceNanos;
  private long silenceNanos;
  private Retries startRetries; // null once a node has responded
  private int retries;
  private Attempt attempt; // null between streams
  private CompletableFuture<List<Change>> demand; // null while the consumer is busy
  private Future<?> timer; // the silence limit or the retry delay
  private long timerGeneration;
  private Throwable failure;

  private WatchStream(
      Transport transport, Duration timeout, WatchOptions options, Duration silence) {
    this.transport = transport;
    this.cursor = new WatchCursor(options, transport.json());
    this.failover = new FailoverLimit(transport, timeout);
    this.minSilenceNanos = silence.toNanos();
    this.silenceNanos = minSilenceNanos;
    this.startRetries = new Retries(transport, System.nanoTime() + START_NANOS);
  }

  /** Starts a watch. The timeout sets the failover limit. */
  static WatchStream open(Transport transport, Duration timeout, WatchOptions options) {
    return open(transport, timeout, options, SILENCE);
  }

  static WatchStream open(
      Transport transport, Duration timeout, WatchOptions options, Duration silence) {
    var stream = new WatchStream(transport, timeout, options, silence);
    stream.ended.thenRun(transport.onClose(() -> stream.end(Errors.closed("the client"))));
    stream.serial.execute(stream::connect);
    return stream;
  }

  /** Like {@link #next}, for the message that establishes the watch. The limit may be null. */
  CompletableFuture<List<Change>> first(Duration limit) {
    CompletableFuture<List<Change>> first = next();
    if (limit == null) {
      return first;
    }

    Runnable check =
        () -> {
          if (!first.isDone()) {
            expireNow(
                Errors.deadlineExceeded(
                    "the watch was not established within " + limit.toMillis() + " ms"));
          }
        };
    Future<?> deadline = transport.schedule(() -> serial.execute(check), limit.toNanos());
    first.whenComplete((changes, error) -> deadline.cancel(false));
    return first;
  }

  /** Returns the changes of the next message, possibly none. Only one call may be pending. */
  CompletableFuture<List<Change>> next() {
    var changes = new CompletableFuture<List<Change>>();
    serial.execute(() -> {
      if (failure != null) {
        changes.completeExceptionally(failure);
      } else {
        demand = changes;
        requestMessage();
      }
    });
    return changes;
  }

  void close() {
    end(Errors.closed("the watch"));
  }

  /** Ends the watch because its caller timed out, and steers later calls away from its node. */
  void expire(KvException error) {
    serial.execute(() -> expireNow(error));
  }

  private void expireNow(KvException error) {
    if (attempt != null) {
      transport.failedAt(attempt.node, error);
    }

    disconnect(); // Discards a message that is already queued in serial.
    end(error);
  }

  private void end(Throwable error) {
    serial.execute(() -> {
      if (failure == null) {
        failure = error;
        disconnect();
        ended.complete(null);
        if (demand != null) {
          demand.completeExceptionally(error);
        }
      }
    });
  }

  private void connect() {
    if (failure == null) {
      attempt = new Attempt();
      attempt.call.start(attempt, new Metadata());
      attempt.call.sendMessage(cursor.request());
      attempt.call.halfClose();
      requestMessage();
    }
  }

  private void disconnect() {
    stopTimer();
    if (attempt != null) {
      attempt.call.cancel("the client closed the watch stream", null);
      attempt = null;
    }
  }

  private void requestMessage() {
    if (attempt != null && demand != null) {
      long nanos = attempt.isSilent() ? Math.min(failover.nanos(), silenceNanos) : silenceNanos;
      startTimer(() -> timeOut(nanos), nanos);
      attempt.call.request(1);
    }
  }

  private void receive(WatchResponse message) {
    stopTimer();
    failover.reset();

    boolean hasToken = !message.getToken().isEmpty();
    if (!hasToken && message.getEventsCount() == 0 && !message.getReset()) {
      attempt.heartbeats = true;
      requestMessage();
      return;
    }
    if (hasToken) {
      silenceNanos = minSilenceNanos;
    }
    if (attempt.responded) {
      retries = 0; // Even a stream that keeps breaking sends its first message.
    }
    List<Change> changes = cursor.advance(message, !attempt.responded);
    attempt.responded = true;
    startRetries = null;
    demand.complete(changes);
    demand = null;
  }

  private void timeOut(long nanos) {
    if (attempt.isSilent()) {
      failover.recordTimeout();
    }

    long millis = TimeUnit.NANOSECONDS.toMillis(nanos);
    // The limit doubles so that a large message can pass a slow link.
    silenceNanos = Math.min(2 * silenceNanos, MAX_SILENCE_NANOS);
    retry(
        Status.UNAVAILABLE.withDescription("the watch received nothing for " + millis + " ms"),
        new Metadata());
  }

  /** Schedules the next stream, or throws the error that ends the watch. */
  private void retry(Status status, Metadata trailers) {
    KvException error = transport.errorOf(status, trailers, false);
    Node node = attempt.node;
    disconnect();
    if (startRetries != null) {
      startTimer(this::connect, startRetries.failed(node, error));
      return;
    }
    transport.failedAt(node, error);
    // A watch has no deadline, so DEADLINE_EXCEEDED comes from a proxy.
    if (!Errors.isRetryable(error) && error.code() != Code.DEADLINE_EXCEEDED) {
      throw error;
    }
    startTimer(this::connect, Retries.backoff(retries++, error));
  }

  private void startTimer(Runnable action, long nanos) {
    long generation = timerGeneration;
    Runnable unlessStopped =
        () -> {
          if (generation == timerGeneration) {
            action.run();
          }
        };
    timer = transport.schedule(() -> serial.execute(unlessStopped), nanos);
  }

  private void stopTimer() {
    timerGeneration++;
    if (timer != null) {
      timer.cancel(false);
    }
  }

  private final class Attempt extends ClientCall.Listener<WatchResponse> {
    final Node node = transport.endpoint();
    final ClientCall<WatchRequest, WatchResponse> call =
        transport.newStream(node, KvServiceGrpc.getWatchMethod());
    boolean heartbeats;
    boolean responded;

    boolean isSilent() {
      return !heartbeats && !responded;
    }

    @Override
    public void onMessage(WatchResponse message) {
      ifCurrent(() -> receive(message));
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      Status cause =
          status.isOk() ? Status.UNAVAILABLE.withDescription("the node ended the watch") : status;
      ifCurrent(() -> retry(cause, trailers));
    }

    private void ifCurrent(Runnable action) {
      serial.execute(() -> {
        if (attempt == this) {
          action.run();
        }
      });
    }
  }
}

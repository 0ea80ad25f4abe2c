package io.github.kvstore.client;

import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PipelineServiceGrpc;
import io.github.kvstore.v1.PipelinedResult;
import io.grpc.CallOptions;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/**
 * Automatic pipelining: sends the small calls to one node on a {@link CallStream}, and replaces
 * that stream regularly. See "Pipelining" in clients/SPECIFICATION.md.
 */
final class Pipeline {
  private static final Set<MethodDescriptor<?, ?>> METHODS =
      Set.of(
          KvServiceGrpc.getGetMethod(),
          KvServiceGrpc.getPutMethod(),
          KvServiceGrpc.getDeleteMethod(),
          KvServiceGrpc.getPatchMethod(),
          KvServiceGrpc.getTouchMethod());

  /** A larger request has its own RPC. */
  private static final int MAX_CALL_BYTES = 16 << 10;

  /** How long calls wait for a stream to open before they become unary. */
  private static final long OPEN_NANOS = TimeUnit.SECONDS.toNanos(1);

  private static final long IDLE_NANOS = TimeUnit.SECONDS.toNanos(1);
  private static final long MAX_AGE_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** How long calls stay unary after a node or a proxy has rejected the RPC. */
  private static final long PAUSE_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** A sweep visits every waiting call, so calls with nearby deadlines share a sweep. */
  private static final long MIN_SWEEP_INTERVAL = TimeUnit.MILLISECONDS.toNanos(5);

  private static final PipelinedResult DECLINED =
      PipelinedResult.newBuilder().setDeclined(true).build();

  /** Unless it is abandoned, an attempt receives either one result or one failure. */
  interface Attempt extends StreamedCall {
    /** Returns a value of {@link System#nanoTime}. */
    long deadline();

    /** The stream has broken, or the attempt has timed out. */
    void onFailure(Status status, Metadata trailers, boolean sent);
  }

  private final Transport transport;
  private final Node node;
  private final boolean isEnabled;

  /** Whether a stream has received headers, which shows that no proxy buffers requests. */
  private volatile boolean isConfirmed;

  private volatile long pausedUntil = System.nanoTime();
  private volatile Stream current;

  Pipeline(Transport transport, Node node, boolean isEnabled) {
    this.transport = transport;
    this.node = node;
    this.isEnabled = isEnabled;
  }

  /** Returns whether a call would join a message that is about to be sent. */
  boolean isGathering() {
    Stream stream = current;
    return stream != null && stream.calls.isGathering();
  }

  /** Adds an attempt to the stream. Returns false if it must be sent as a unary RPC. */
  boolean add(Attempt attempt) {
    Call<?, ?, ?> call = attempt.call();
    if (!isEnabled || !METHODS.contains(call.method()) || call.requestBytes() > MAX_CALL_BYTES) {
      return false;
    }
    long now = System.nanoTime();
    if (now - pausedUntil < 0) {
      return false;
    }

    String token = transport.security().token();
    long generation = node.unary.generation();
    Stream stream = current;
    if (stream != null && stream.isUsable(token, generation)) {
      if (stream.isStalled()) {
        return false;
      }
      if (stream.add(attempt, now)) {
        return true;
      }
    }
    stream = replace(stream, token, generation);
    return !stream.isStalled() && stream.add(attempt, now);
  }

  private synchronized Stream replace(Stream outdated, String token, long generation) {
    if (current == outdated) {
      var next = new Stream(token, generation, outdated != null && outdated.isStalled());
      next.start();
      current = next;
      if (outdated != null) {
        outdated.retire();
      }
    }
    return current;
  }

  /** A stream with one timer for its lifetime and for the deadlines of all its calls. */
  private final class Stream implements CallStream.Owner<Attempt> {
    final CallStream<Attempt> calls = new CallStream<>(transport, this, !isConfirmed);
    private final String token;
    private final long generation;
    private final long startedAt = System.nanoTime();
    private volatile long usedAt = startedAt;
    private volatile boolean isOverdue;
    private volatile boolean isRetired;
    private volatile long sweepAt;
    private Future<?> timer; // guarded by this
    private boolean hasEnded; // guarded by this
    private long earliestDeadline; // used only by the timer thread

    Stream(String token, long generation, boolean isOverdue) {
      this.token = token;
      this.generation = generation;
      this.isOverdue = isOverdue;
    }

    void start() {
      scheduleSweep(startedAt + OPEN_NANOS);
      // A worker has no caller's context, which interceptors would apply to all calls.
      Threads.POOL.execute(() -> {
        Metadata headers = node.headers();
        transport.router().addEpoch(headers);
        calls.start(
            () -> node.unary.newCall(PipelineServiceGrpc.getMultiplexMethod(), CallOptions.DEFAULT),
            headers);
      });
    }

    boolean isUsable(String currentToken, long currentGeneration) {
      return !isRetired && generation == currentGeneration && token.equals(currentToken);
    }

    boolean isStalled() {
      return isOverdue && !calls.isOpen();
    }

    boolean add(Attempt attempt, long now) {
      usedAt = now;
      if (!calls.add(attempt)) {
        return false;
      }
      // The stream may have stalled since the caller's check.
      sweepBy(isStalled() ? now : attempt.deadline());
      return true;
    }

    void retire() {
      // In this order, no call can join a retired stream that a sweep has found empty.
      calls.halfClose();
      isRetired = true;
    }

    private void sweepBy(long time) {
      if (time - sweepAt < 0) {
        synchronized (this) {
          if (time - sweepAt < 0) {
            scheduleSweep(time);
          }
        }
      }
    }

    private synchronized void scheduleSweep(long time) {
      if (timer != null) {
        timer.cancel(false);
      }
      sweepAt = time;
      timer = hasEnded ? null : Threads.schedule(this::sweep, time - System.nanoTime());
    }

    private synchronized void stopSweeps() {
      hasEnded = true;
      isRetired = true;
      scheduleSweep(sweepAt);
    }

    private void sweep() {
      long now = System.nanoTime();
      // This precedes the search for deadlines, so that a later call sees the new time.
      scheduleSweep(now + IDLE_NANOS);
      if (now - startedAt >= OPEN_NANOS) {
        isOverdue = true;
      }
      endOverdueCalls(now);

      // The node has had since the half-close to end the stream without a reset.
      if (isRetired && calls.isEmpty()) {
        stopSweeps();
        calls.cancel();
      } else if (now - startedAt >= MAX_AGE_NANOS || isIdle(now)) {
        retire();
      } else {
        long idleAt = usedAt + IDLE_NANOS;
        sweepBy(idleAt - now > 0 ? idleAt : sweepAt);
        sweepBy(startedAt + (isOverdue ? MAX_AGE_NANOS : OPEN_NANOS));
      }
    }

    private boolean isIdle(long now) {
      return now - usedAt >= IDLE_NANOS && calls.isOpen() && calls.isEmpty();
    }

    private void endOverdueCalls(long now) {
      boolean isStalled = isStalled();
      earliestDeadline = now + IDLE_NANOS;
      var removed =
          calls.remove(attempt -> {
            long deadline = attempt.deadline();
            boolean ends = attempt.isAbandoned() || deadline - now <= 0;
            if (!ends && deadline - earliestDeadline < 0) {
              earliestDeadline = deadline;
            }
            // Checking again under the stream's lock excludes calls that were just sent.
            return ends || (isStalled && !calls.isOpen());
          });
      sweepBy(now + Math.max(earliestDeadline - now, MIN_SWEEP_INTERVAL));

      if (!removed.sent().isEmpty()) {
        node.unary.recordUnanswered();
      }
      removed.sent().forEach(attempt -> timeOut(attempt, /* sent= */ true));
      for (Attempt attempt : removed.unsent()) {
        if (attempt.deadline() - now <= 0) {
          timeOut(attempt, /* sent= */ false);
        } else {
          attempt.onResult(DECLINED);
        }
      }
    }

    private void timeOut(Attempt attempt, boolean sent) {
      Status status = Status.DEADLINE_EXCEEDED.withDescription(node + " did not respond in time");
      attempt.onFailure(status, new Metadata(), sent);
    }

    @Override
    public void onHeaders() {
      isConfirmed = true;
    }

    @Override
    public void onClose(Status status, Metadata trailers, CallStream.Removed<Attempt> unfinished) {
      boolean isRejected = isRejection(status, trailers);
      if (isRejected && !calls.hasResults()) {
        pausedUntil = System.nanoTime() + PAUSE_NANOS;
      }
      stopSweeps();

      // A unary RPC gives each call its own error, for example that there is no connection.
      unfinished.unsent().forEach(attempt -> attempt.onResult(DECLINED));
      for (Attempt attempt : unfinished.sent()) {
        if (isRejected) {
          attempt.onResult(DECLINED);
        } else {
          attempt.onFailure(broken(status), new Metadata(), /* sent= */ true);
        }
      }
    }

    /** Returns whether the calls without a result were not started. */
    private boolean isRejection(Status status, Metadata trailers) {
      if (!Errors.of(status, trailers, false).reason().isEmpty()) {
        return true;
      }
      if (calls.isConnected() && !calls.isOpen()) {
        return true; // A proxy can reject the first stream with any code.
      }
      return !status.isOk() && !calls.hasResults() && !Errors.mayBeTransport(status.getCode());
    }

    /** The stream's own code, such as a proxy's DEADLINE_EXCEEDED, must not prevent a retry. */
    private Status broken(Status status) {
      String detail = Objects.requireNonNullElse(status.getDescription(), status.getCode().name());
      return Status.UNAVAILABLE
          .withDescription("the stream to " + node + " ended without the call's result: " + detail)
          .withCause(status.getCause());
    }
  }
}

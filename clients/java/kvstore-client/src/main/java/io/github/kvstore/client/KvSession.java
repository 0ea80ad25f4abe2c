package io.github.kvstore.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * Sends operations in order on a stream of its own. A session is thread-safe.
 *
 * <p>Operations on the same key take effect in the order they were started, but futures may
 * complete in any order. Starting an operation <b>blocks</b> while the window is full. The client's
 * timeout covers that wait and the response. Cancelling a future does not withdraw its operation.
 *
 * <p>Nothing is retried, because retries would break the ordering. If the stream breaks, pending
 * writes fail with {@link OutcomeUnknownException} and pending reads with {@link
 * UnavailableException}. Open a new session to continue.
 */
public final class KvSession extends AsyncKvCommands implements AutoCloseable {
  static final int DEFAULT_WINDOW = 512;

  private final CloseOnce closing = new CloseOnce();
  private final Transport transport;
  private final Duration timeout;
  private final RenewingSession stream;
  private final Semaphore window;

  KvSession(Transport transport, Duration timeout, SessionStream stream, int window) {
    super(transport.calls());
    this.transport = transport;
    this.timeout = timeout;
    this.stream = new RenewingSession(transport, timeout, stream);
    this.window = new Semaphore(window);
  }

  static PendingResource<KvSession> open(Transport transport, Duration timeout, int window) {
    Checks.limit("the window", window);
    return SessionStream.open(transport, timeout)
        .map(stream -> new KvSession(transport, timeout, stream, window));
  }

  /**
   * Stops accepting operations, and waits up to the client's timeout for pending responses. Throws
   * if the stream did not end cleanly. Errors of single operations are reported only through their
   * futures. Closing twice is harmless.
   */
  @Override
  public void close() {
    Futures.awaitUninterruptibly(closing.run(stream::finish));
  }

  /** Like {@link #close}, without blocking. */
  public CompletableFuture<Void> closeAsync() {
    return Futures.on(transport.executor(), closing.run(stream::finish));
  }

  @Override
  <T> CompletableFuture<T> submit(Supplier<Call<?, ?, T>> call) {
    try {
      return send(call.get());
    } catch (RuntimeException e) {
      return CompletableFuture.failedFuture(e);
    }
  }

  private <R, T> CompletableFuture<T> send(Call<?, R, T> call) {
    CallHook.Trace trace = transport.startTrace(call);
    long deadline = System.nanoTime() + timeout.toNanos();
    try {
      enterWindow();
    } catch (KvException e) {
      trace.onEnd().accept(e);
      throw e;
    }

    CompletableFuture<R> response = stream.send(call, trace);
    // An operation that times out keeps its slot, because its request may still be buffered.
    CompletableFuture<R> limited = response.copy();
    Future<?> timer =
        transport.schedule(
            () -> limited.completeExceptionally(stream.operationTimedOut(call.isWrite())),
            deadline - System.nanoTime());
    response.whenComplete((message, error) -> {
      timer.cancel(false);
      window.release();
    });
    // A separate future, because cancelling a dependent stage would skip the hooks.
    var result = new CompletableFuture<T>();
    limited.whenCompleteAsync(
        (message, error) -> {
          try {
            result.complete(
                Transport.finish(call, trace, message, (KvException) Futures.unwrap(error)));
          } catch (Throwable e) {
            result.completeExceptionally(e);
          }
        },
        transport.executor());
    return result;
  }

  private void enterWindow() {
    try {
      if (!window.tryAcquire(timeout.toNanos(), TimeUnit.NANOSECONDS)) {
        throw Errors.deadlineExceeded(
            "not sent: the session's window stayed full for " + timeout.toMillis() + " ms");
      }
    } catch (InterruptedException e) {
      throw Errors.interrupted();
    }
  }
}

package io.github.kvstore.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * The life cycle that a {@link Worker} and a {@link FeedConsumer} share.
 *
 * <p>A loop retries through outages and overload. Any other error ends the loop, is logged, and
 * fails {@link #done}. Its threads do not keep the JVM alive, so a program that has nothing else to
 * do must wait for {@link #done}.
 */
public abstract sealed class BackgroundLoop implements AutoCloseable permits Worker, FeedConsumer {
  /** The wait of a long poll, which is short so that the loop leaves a frozen node quickly. */
  static final Duration POLL_TIME = Duration.ofSeconds(5);

  private static final long MAX_BACKOFF_NANOS = TimeUnit.SECONDS.toNanos(1);

  final Transport transport;
  final Duration timeout;
  final CompletableFuture<Void> stop = new CompletableFuture<>();
  private final CompletableFuture<Void> done = new CompletableFuture<>();
  private final System.Logger log = System.getLogger(getClass().getName());
  private final String description;

  BackgroundLoop(AsyncKvClient client, String description) {
    this.transport = client.transport;
    this.timeout = client.timeout;
    this.description = description;
  }

  /**
   * Returns a future that completes after the last handler has ended: normally after {@link
   * #close}, and otherwise with the error that ended the loop.
   */
  public CompletableFuture<Void> done() {
    return Futures.on(transport.executor(), done);
  }

  /**
   * Stops the loop, and waits until the running handlers have ended and their results are recorded.
   * An interrupt ends only the wait. A handler may call this too, which does not wait. Errors of
   * the loop are reported only through {@link #done}.
   */
  @Override
  public void close() {
    stop.complete(null);
    if (!HandlerCall.isInHandlerOf(this)) {
      Futures.await(done.exceptionally(_ -> null));
    }
  }

  /** Like {@link #close}, without blocking. A handler must not wait for the result. */
  public CompletableFuture<Void> closeAsync() {
    stop.complete(null);
    return Futures.on(transport.executor(), done.exceptionally(_ -> null));
  }

  /** Runs until the loop is stopped or fails, and returns after the last handler has ended. */
  abstract void run();

  void start() {
    Thread.ofVirtual()
        .name("kvstore-loop")
        .start(() -> {
          try {
            run();
            done.complete(null);
          } catch (Throwable e) {
            Throwable error = Futures.unwrap(e);
            warn("ended with an error", error);
            done.completeExceptionally(error);
          }
        });
  }

  /** The error may be null. */
  void warn(String message, Throwable error) {
    if (!transport.isClosed()) {
      log.log(System.Logger.Level.WARNING, description + ": " + message, error);
    }
  }

  /** Makes a call, and throws {@link CancellationException} if a signal precedes the response. */
  <R, T> T call(Call<?, R, T> call, CompletableFuture<?>... signals) {
    return call.result(await(transport.invoke(call, timeout), signals), null);
  }

  /** Waits for a future, and cancels it if a signal completes first. */
  static <T> T await(CompletableFuture<T> future, CompletableFuture<?>... signals) {
    awaitAny(future, signals);
    future.cancel(false);
    return Futures.await(future);
  }

  /**
   * Repeats an action after transient errors, and throws {@link CancellationException} after a
   * signal.
   */
  <T> T retry(Supplier<T> action, CompletableFuture<?>... signals) {
    for (int retries = 0; ; retries++) {
      for (CompletableFuture<?> signal : signals) {
        if (signal.isDone()) {
          throw new CancellationException();
        }
      }

      try {
        return action.get();
      } catch (KvException e) {
        if (!Errors.isRetryable(e) && !(e instanceof DeadlineExceededException)) {
          throw e;
        }
        if (retries == 0) {
          warn("a call failed, and is retried until the cluster is available", e);
        }
        backOff(retries, e, signals);
      }
    }
  }

  /** The error may be null. */
  static void backOff(int retries, KvException error, CompletableFuture<?>... signals) {
    var due = new CompletableFuture<Void>();
    Threads.schedule(
        () -> due.complete(null), Math.min(Retries.backoff(retries, error), MAX_BACKOFF_NANOS));
    awaitAny(due, signals);
  }

  /** One flat {@code anyOf} removes its callbacks from the signals, which outlive many calls. */
  static void awaitAny(CompletableFuture<?> future, CompletableFuture<?>... signals) {
    CompletableFuture<?>[] all = Arrays.copyOf(signals, signals.length + 1);
    all[signals.length] = future;
    CompletableFuture.anyOf(all).exceptionally(_ -> null).join();
  }
}

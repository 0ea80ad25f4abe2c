package io.github.kvstore.client;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Executor;
import java.util.function.Function;

/** One cancellable call of a job's or a feed's handler, which either blocks or returns a future. */
final class HandlerCall {
  /** Starts a handler of either kind, and reports its end to the call. */
  interface Starter<T> {
    void start(T input, HandlerCall call);
  }

  interface BlockingHandler<T> {
    void handle(T input) throws Exception;
  }

  private static final ScopedValue<BackgroundLoop> CALLING_LOOP = ScopedValue.newInstance();

  /** Completes with the handler's error, or with null if the handler has succeeded. */
  final CompletableFuture<Throwable> outcome = new CompletableFuture<>();

  private final CompletableFuture<Void> cancelled = new CompletableFuture<>();
  private final BackgroundLoop loop;
  private Thread thread; // guarded by this; null unless a blocking handler is running

  HandlerCall(BackgroundLoop loop) {
    this.loop = loop;
  }

  /**
   * Gives each call a thread of its own, because the client's executor may be bounded, and its
   * threads may not expect interrupts.
   */
  static <T> Starter<T> blocking(BlockingHandler<T> handler) {
    return (input, call) -> Threads.POOL.execute(() -> call.runBlocking(handler, input));
  }

  static <T> Starter<T> async(
      Executor executor, Function<? super T, ? extends CompletionStage<?>> handler) {
    Objects.requireNonNull(handler, "handler");
    return (input, call) -> executor.execute(() -> call.runAsync(handler, input));
  }

  /** Returns whether this thread is running a handler of the loop. */
  static boolean isInHandlerOf(BackgroundLoop loop) {
    return CALLING_LOOP.isBound() && CALLING_LOOP.get().equals(loop);
  }

  /**
   * Interrupts a blocking handler, or cancels the future of an asynchronous handler. Never blocks.
   */
  void cancel() {
    cancelled.complete(null);
  }

  boolean isCancelled() {
    return cancelled.isDone();
  }

  private <T> void runBlocking(BlockingHandler<T> handler, T input) {
    setThread(Thread.currentThread());
    // An interrupt closes the handler's channel, which may block the thread that interrupts.
    cancelled.thenRunAsync(this::interrupt, Threads.POOL);

    Throwable error = null;
    try {
      ScopedValue.where(CALLING_LOOP, loop)
          .call(() -> {
            handler.handle(input);
            return null;
          });
    } catch (Throwable e) {
      error = e;
    }
    setThread(null);
    outcome.complete(error);
  }

  private <T> void runAsync(Function<? super T, ? extends CompletionStage<?>> handler, T input) {
    try {
      CompletionStage<?> stage =
          ScopedValue.where(CALLING_LOOP, loop).call(() -> handler.apply(input));
      CompletableFuture<?> future =
          Objects.requireNonNull(stage, "the handler returned null instead of a future")
              .toCompletableFuture();
      future.whenComplete((_, error) -> outcome.complete(Futures.unwrap(error)));
      // Cancelling runs the application's callbacks, which may block.
      cancelled.thenRunAsync(() -> future.cancel(true), Threads.POOL);
    } catch (Throwable e) {
      outcome.complete(e);
    }
  }

  private synchronized void setThread(Thread running) {
    thread = running;
  }

  private synchronized void interrupt() {
    if (thread != null) {
      thread.interrupt();
    }
  }
}

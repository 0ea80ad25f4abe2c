package io.github.kvstore.client;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;

/** Bridges futures and blocking calls. */
final class Futures {
  private Futures() {}

  /** Waits for a future and rethrows its error. An interrupt cancels the future. */
  static <T> T await(CompletableFuture<T> future) {
    if (!future.isDone()) {
      Threads.checkMayBlock();
    }

    try {
      return future.get();
    } catch (InterruptedException e) {
      future.cancel(false);
      throw Errors.interrupted();
    } catch (ExecutionException e) {
      if (e.getCause() instanceof RuntimeException cause) {
        throw cause;
      }
      throw new CompletionException(e.getCause());
    }
  }

  /** Waits for a cleanup that has its own timeout, and must also run on an interrupted thread. */
  static void awaitUninterruptibly(CompletableFuture<?> future) {
    // The cleanup continues even if the wait is rejected, so that a lock is still released.
    if (!future.isDone()) {
      Threads.checkMayBlock();
    }

    try {
      future.join();
    } catch (CompletionException e) {
      throw unchecked(unwrap(e));
    }
  }

  /** Returns a copy of a future that completes on the executor, also after an error. */
  static <T> CompletableFuture<T> on(Executor executor, CompletableFuture<T> future) {
    return future.whenCompleteAsync((result, error) -> {}, executor);
  }

  static RuntimeException unchecked(Throwable error) {
    return error instanceof RuntimeException runtime ? runtime : new CompletionException(error);
  }

  /** Removes the wrapper that dependent stages add to an error. */
  static Throwable unwrap(Throwable error) {
    return error instanceof CompletionException && error.getCause() != null
        ? error.getCause()
        : error;
  }
}

package io.github.kvstore.client;

import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * A watch, lock or other resource that is being opened, and must not leak if the caller gives up.
 *
 * @param future completes with the resource, on any thread
 * @param abandon stops the opening, which completes the future, or closes the opened resource;
 *     never blocks
 */
record PendingResource<T>(CompletableFuture<T> future, Runnable abandon) {
  <U> PendingResource<U> map(Function<T, U> mapper) {
    return new PendingResource<>(future.thenApply(mapper), abandon);
  }

  /** Waits for the resource. An interrupt abandons the resource. */
  T await() {
    try {
      return Futures.await(future.copy());
    } catch (RuntimeException e) {
      abandon.run();
      // Let the cleanup finish, because the caller may close the client next.
      future.exceptionally(error -> null).join();
      throw e;
    }
  }

  /**
   * Returns a future for the application. Completing or cancelling it early abandons the resource.
   */
  static <T> CompletableFuture<T> submit(Transport transport, Supplier<PendingResource<T>> opener) {
    PendingResource<T> pending;
    try {
      pending = opener.get();
    } catch (RuntimeException e) {
      return CompletableFuture.failedFuture(e);
    }
    var result = new CompletableFuture<T>();
    result.whenComplete((resource, error) -> {
      if (error != null || !pending.future.isDone()) {
        pending.abandon.run();
      }
    });
    pending.future.whenCompleteAsync(
        (resource, error) -> {
          if (error != null) {
            result.completeExceptionally(Futures.unwrap(error));
          } else if (!result.complete(resource)) {
            pending.abandon.run();
          }
        },
        transport.executor());
    return result;
  }
}

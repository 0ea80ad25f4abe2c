package io.github.kvstore.client;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;

/**
 * Runs an asynchronous cleanup once. Later callers wait for the cleanup but do not receive its
 * error, because try-with-resources fails if the body and {@code close} throw the same exception.
 */
final class CloseOnce {
  private final AtomicBoolean started = new AtomicBoolean();
  private final CompletableFuture<Void> finished = new CompletableFuture<>();

  CompletableFuture<Void> run(Supplier<CompletableFuture<?>> cleanup) {
    if (started.getAndSet(true)) {
      return finished;
    }
    return cleanup
        .get()
        .whenComplete((result, error) -> finished.complete(null))
        .thenApply(result -> null);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/** Creates an index, and polls until the index is ready or dropped, or the caller gives up. */
final class IndexCreation {
  // The delay between polls doubles, because each poll contacts every shard.
  private static final long FIRST_DELAY_NANOS = TimeUnit.MILLISECONDS.toNanos(20);
  private static final long MAX_DELAY_NANOS = TimeUnit.SECONDS.toNanos(1);

  private final AsyncKvClient client;
  private final String name;
  private final long started = System.nanoTime();
  private final CompletableFuture<IndexInfo> result = new CompletableFuture<>();

  // Only one poll runs at a time.
  private volatile long delayNanos = FIRST_DELAY_NANOS;

  IndexCreation(AsyncKvClient client, String name) {
    this.client = client;
    this.name = name;
  }

  /** Runs on the calling thread, which may be the only thread of the client's executor. */
  IndexInfo run(IndexOptions options) {
    IndexInfo index = client.transport.execute(IndexCalls.create(name, options), client.timeout);

    while (options.waits && !index.ready()) {
      try {
        TimeUnit.NANOSECONDS.sleep(nextDelayNanos());
      } catch (InterruptedException e) {
        throw Errors.interrupted();
      }

      Duration timeout = pollTimeout();
      try {
        index = find(client.transport.execute(IndexCalls.list(), timeout));
      } catch (KvException e) {
        if (!isTransient(e)) {
          throw e;
        }
      }
    }
    return index;
  }

  /** Returns a future that completes on the client's executor. Cancelling it ends the wait. */
  CompletableFuture<IndexInfo> start(IndexOptions options) {
    CompletableFuture<IndexInfo> created = client.submit(() -> IndexCalls.create(name, options));
    result.whenComplete((index, error) -> created.cancel(false));

    created.whenComplete(
        (index, error) -> {
          if (error != null) {
            result.completeExceptionally(error);
          } else if (!options.waits || index.ready()) {
            result.complete(index);
          } else {
            schedulePoll();
          }
        });
    return result;
  }

  private void schedulePoll() {
    Executor executor = client.transport.executor();
    client.transport.schedule(() -> executor.execute(this::poll), nextDelayNanos());
  }

  private void poll() {
    if (result.isDone()) {
      return;
    }

    try {
      client
          .transport
          .submit(IndexCalls.list(), pollTimeout())
          .thenApply(this::find)
          .whenComplete(this::onPolled);
    } catch (RuntimeException e) {
      result.completeExceptionally(e);
    }
  }

  private void onPolled(IndexInfo index, Throwable thrown) {
    Throwable error = Futures.unwrap(thrown);
    if (error != null && !isTransient(error)) {
      result.completeExceptionally(error);
    } else if (error == null && index.ready()) {
      result.complete(index);
    } else {
      schedulePoll();
    }
  }

  private long nextDelayNanos() {
    long delay = delayNanos;
    delayNanos = Math.min(2 * delay, MAX_DELAY_NANOS);
    return Math.min(delay, remainingNanos());
  }

  private long remainingNanos() {
    Duration limit = client.timeoutOverride;
    return limit == null ? Long.MAX_VALUE : limit.toNanos() - (System.nanoTime() - started);
  }

  /** Returns the timeout of the next poll, or throws if the call's deadline has passed. */
  private Duration pollTimeout() {
    long remaining = remainingNanos();
    if (remaining <= 0) {
      String message = "timed out waiting for index " + name + "; its build continues";
      throw new DeadlineExceededException(
          Code.DEADLINE_EXCEEDED, "", message, Map.of("index", name));
    }
    return Duration.ofNanos(Math.min(remaining, client.transport.timeout().toNanos()));
  }

  private IndexInfo find(List<IndexInfo> indexes) {
    for (IndexInfo index : indexes) {
      if (index.name().equals(name)) {
        return index;
      }
    }

    String message = "index " + name + " was dropped before its build was complete";
    throw new KvException(
        Code.FAILED_PRECONDITION, "FAILED_PRECONDITION", message, Map.of("index", name));
  }

  /** The wait ignores these errors, so that it outlasts elections and restarts. */
  private static boolean isTransient(Throwable error) {
    return error instanceof DeadlineExceededException
        || (error instanceof KvException failure && Errors.isRetryable(failure));
  }
}

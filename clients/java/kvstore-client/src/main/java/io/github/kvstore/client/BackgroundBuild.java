package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;

/**
 * Creates an index or a history policy, and polls until it is ready or dropped, or the caller gives
 * up.
 */
final class BackgroundBuild<T> {
  private record Kind<B>(
      String noun, Call<?, ?, List<B>> list, Function<B, String> name, Predicate<B> isReady) {}

  // The delay between polls doubles, because each poll contacts every shard.
  private static final long FIRST_DELAY_NANOS = TimeUnit.MILLISECONDS.toNanos(20);
  private static final long MAX_DELAY_NANOS = TimeUnit.SECONDS.toNanos(1);

  private final AsyncKvClient client;
  private final Kind<T> kind;
  private final String name;
  private final Supplier<Call<?, ?, T>> create;
  private final boolean waits;
  private final long started = System.nanoTime();
  private final CompletableFuture<T> result = new CompletableFuture<>();

  // Only one poll runs at a time.
  private volatile long delayNanos = FIRST_DELAY_NANOS;

  private BackgroundBuild(
      AsyncKvClient client,
      Kind<T> kind,
      String name,
      Supplier<Call<?, ?, T>> create,
      boolean waits) {
    this.client = client;
    this.kind = kind;
    this.name = name;
    this.create = create;
    this.waits = waits;
  }

  static BackgroundBuild<IndexInfo> ofIndex(
      AsyncKvClient client, String name, IndexOptions options) {
    var kind = new Kind<>("index", IndexCalls.list(), IndexInfo::name, IndexInfo::ready);
    // Null options fail in the supplier, so that an asynchronous call returns a failed future.
    boolean waits = options != null && options.waits;
    return new BackgroundBuild<>(client, kind, name, () -> IndexCalls.create(name, options), waits);
  }

  static BackgroundBuild<HistoryPolicy> ofHistory(
      AsyncKvClient client, String prefixOrPattern, Supplier<Call<?, ?, HistoryPolicy>> enable) {
    var kind =
        new Kind<>("policy", HistoryCalls.policies(), HistoryPolicy::prefix, HistoryPolicy::ready);
    return new BackgroundBuild<>(client, kind, prefixOrPattern, enable, true);
  }

  /** Runs on the calling thread, which may be the only thread of the client's executor. */
  T run() {
    T build = client.transport.execute(create.get(), client.timeout);

    while (waits && !kind.isReady().test(build)) {
      try {
        TimeUnit.NANOSECONDS.sleep(nextDelayNanos());
      } catch (InterruptedException e) {
        throw Errors.interrupted();
      }

      Duration timeout = pollTimeout();
      try {
        build = find(client.transport.execute(kind.list(), timeout));
      } catch (KvException e) {
        if (!isTransient(e)) {
          throw e;
        }
      }
    }
    return build;
  }

  /** Returns a future that completes on the client's executor. Cancelling it ends the wait. */
  CompletableFuture<T> start() {
    CompletableFuture<T> created = client.submit(create);
    result.whenComplete((build, error) -> created.cancel(false));

    created.whenComplete((build, error) -> {
      if (error != null) {
        result.completeExceptionally(error);
      } else if (!waits || kind.isReady().test(build)) {
        result.complete(build);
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
          .submit(kind.list(), pollTimeout())
          .thenApply(this::find)
          .whenComplete(this::onPolled);
    } catch (RuntimeException e) {
      result.completeExceptionally(e);
    }
  }

  private void onPolled(T build, Throwable thrown) {
    Throwable error = Futures.unwrap(thrown);
    if (error != null && !isTransient(error)) {
      result.completeExceptionally(error);
    } else if (error == null && kind.isReady().test(build)) {
      result.complete(build);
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
      String message =
          "timed out waiting for " + kind.noun() + " " + name + "; its build continues";
      throw new DeadlineExceededException(
          Code.DEADLINE_EXCEEDED, "", message, Map.of(kind.noun(), name));
    }
    return Duration.ofNanos(Math.min(remaining, client.transport.timeout().toNanos()));
  }

  private T find(List<T> builds) {
    for (T build : builds) {
      if (kind.name().apply(build).equals(name)) {
        return build;
      }
    }

    String message = kind.noun() + " " + name + " was dropped before its build was complete";
    throw new KvException(
        Code.FAILED_PRECONDITION, "FAILED_PRECONDITION", message, Map.of(kind.noun(), name));
  }

  /** The wait ignores these errors, so that it outlasts elections and restarts. */
  private static boolean isTransient(Throwable error) {
    return error instanceof DeadlineExceededException
        || (error instanceof KvException failure && Errors.isRetryable(failure));
  }
}

package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Status.Code;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.function.Function;

/**
 * A thread-safe, in-memory copy of the keys under a prefix, which a watch keeps current.
 *
 * <p>The cache is eventually consistent, even for the client's own writes, and may show part of a
 * transaction. During an outage it serves its last state; see {@link #age}. It never evicts,
 * because an evicted key would appear to be missing. After it exceeds a bound of its {@link
 * CacheOptions}, or after a non-retryable error, every read throws that error.
 *
 * <p>Documents are decoded on each read, so callers never share a mutable object, and a document of
 * the wrong type fails only the reads that include it.
 *
 * @param <T> the type of the documents, or {@link Entry}
 */
public final class PrefixCache<T> implements AutoCloseable {
  private static final class Contents {
    final Map<String, Entry> entries = new ConcurrentHashMap<>();
    long bytes;
  }

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> fail(error));
  private final CompletableFuture<PrefixCache<T>> ready = new CompletableFuture<>();
  private final Transport transport;
  private final String prefix;
  private final CacheOptions options;
  private final Function<Entry, T> decoder;
  private final WatchStream source;
  private Contents latest = new Contents(); // differs from visible while a state is loading
  private volatile Contents visible; // null after a failure
  private volatile RuntimeException failure;
  private volatile long progressNanos;
  private volatile boolean closed;

  private PrefixCache(
      Transport transport,
      Duration timeout,
      String prefix,
      CacheOptions options,
      Function<Entry, T> decoder) {
    this.transport = transport;
    this.prefix = prefix;
    this.options = options;
    this.decoder = decoder;
    this.source =
        WatchStream.open(
            transport,
            timeout,
            prefix.isEmpty() ? options.watch : options.watch.withPrefixes(prefix));
  }

  static <T> PendingResource<PrefixCache<T>> open(
      Transport transport,
      Duration timeout,
      String prefix,
      CacheOptions options,
      Function<Entry, T> decoder) {
    var cache = new PrefixCache<>(transport, timeout, prefix, options, decoder);
    Future<?> timer =
        transport.schedule(
            () -> cache.serial.execute(() -> cache.timeOut(timeout)), timeout.toNanos());
    cache.ready.whenComplete((unused, error) -> timer.cancel(false));
    cache.follow();
    return new PendingResource<>(cache.ready, cache::close);
  }

  /**
   * Reads a key, including its prefix, from memory. The result is empty if the key is missing or
   * decodes to null.
   *
   * @throws InvalidArgumentException if the key is outside the prefix
   */
  public Optional<T> get(String key) {
    Map<String, Entry> entries = current();
    if (!key.startsWith(prefix)) {
      throw Errors.invalid(
          "INVALID_KEY",
          "the key \"%s\" is outside the cached prefix \"%s\"".formatted(key, prefix));
    }
    return Optional.ofNullable(entries.get(key)).map(decoder);
  }

  /** Returns a copy of all entries, in the server's key order. */
  public List<Entry> entries() {
    return current().values().stream()
        .map(entry -> Map.entry(entry.key().getBytes(UTF_8), entry))
        .sorted(Map.Entry.comparingByKey(Arrays::compareUnsigned))
        .map(Map.Entry::getValue)
        .toList();
  }

  /** Returns the decoded {@link #entries} by key, in the same order. */
  public Map<String, T> snapshot() {
    Map<String, T> documents = new LinkedHashMap<>();
    entries().forEach(entry -> documents.put(entry.key(), decoder.apply(entry)));
    return Collections.unmodifiableMap(documents);
  }

  /** Returns the number of keys. */
  public int size() {
    return current().size();
  }

  /**
   * Returns the time since the watch last reported progress, which a healthy watch does about every
   * 30 seconds or sooner.
   */
  public Duration age() {
    long progress = progressNanos;
    return Duration.ofNanos(System.nanoTime() - progress);
  }

  /** Ends the watch and drops the entries. Closing twice is harmless. */
  @Override
  public void close() {
    closed = true;
    source.close();
  }

  private Map<String, Entry> current() {
    Contents contents = visible;
    if (closed || transport.isClosed()) {
      throw Errors.closed(closed ? "the cache" : "the client");
    }
    if (contents == null) {
      throw failure;
    }
    return contents.entries;
  }

  /** Bypasses the client's executor, so that blocked callbacks cannot make the cache stale. */
  private void follow() {
    source
        .next()
        .whenComplete(
            (changes, error) ->
                serial.execute(
                    () -> {
                      if (error != null) {
                        fail(error);
                      } else if (failure == null) {
                        changes.forEach(this::apply);
                        follow();
                      }
                    }));
  }

  private void apply(Change change) {
    switch (change.kind()) {
      case PUT -> store(change.entry().orElseThrow());
      case DELETED, EXPIRED, UNMATCHED ->
          latest.bytes -= sizeOf(latest.entries.remove(change.key()));
      case RESET -> latest = new Contents();
      case PROGRESS -> {
        visible = latest;
        progressNanos = System.nanoTime();
        ready.complete(this);
      }
    }
  }

  private void store(Entry entry) {
    Entry previous = latest.entries.get(entry.key());
    latest.bytes += sizeOf(entry) - sizeOf(previous);
    checkBound("maxKeys", latest.entries.size() + (previous == null ? 1L : 0L), options.maxKeys);
    checkBound("maxBytes", latest.bytes, options.maxBytes);
    latest.entries.put(entry.key(), entry);
  }

  private static long sizeOf(Entry entry) {
    return entry == null ? 0 : entry.sizeInBytes();
  }

  private void checkBound(String option, long actual, long allowed) {
    if (actual > allowed) {
      String message =
          "the cache of \"%s\" reached a size of %s, but %s is %s"
              .formatted(prefix, actual, option, allowed);
      throw new KvException(
          Code.OUT_OF_RANGE,
          "CACHE_TOO_LARGE",
          message + "; raise the bound or cache fewer keys",
          Map.of());
    }
  }

  private void timeOut(Duration timeout) {
    if (!ready.isDone()) {
      KvException error =
          Errors.deadlineExceeded(
              "the cache of \"%s\" did not load within %s ms"
                  .formatted(prefix, timeout.toMillis()));
      source.expire(error);
      fail(error);
    }
  }

  private void fail(Throwable error) {
    if (failure == null) {
      failure = Futures.unchecked(error);
      visible = null;
      latest = null;
      source.close();
      ready.completeExceptionally(failure);
    }
  }
}

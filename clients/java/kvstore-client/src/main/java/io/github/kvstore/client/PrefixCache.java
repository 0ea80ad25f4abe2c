package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Status.Code;
import io.grpc.SynchronizationContext;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * A thread-safe, in-memory copy of the keys under a prefix, which a watch keeps current.
 *
 * <p>The cache is eventually consistent, even for the client's own writes, but it never shows part
 * of a transaction, on any number of shards. During an outage it serves its last state; see {@link
 * #age}. It never evicts, because an evicted key would appear to be missing. After it exceeds a
 * bound of its {@link CacheOptions}, or after a non-retryable error, every read throws that error.
 *
 * <p>Documents are decoded on each read, so callers never share a mutable object. A typed cache
 * ignores a document that does not fit, so its key keeps the last valid value; see {@link
 * CacheOptions#withOnInvalid}.
 *
 * @param <T> the type of the documents, or {@link Entry}
 */
public final class PrefixCache<T> implements AutoCloseable {
  private static final System.Logger LOG = System.getLogger(PrefixCache.class.getName());

  private static final class Contents {
    final Map<String, Entry> entries = new HashMap<>();
    long bytes;
  }

  private final SynchronizationContext serial =
      new SynchronizationContext((thread, error) -> fail(error));
  private final CompletableFuture<PrefixCache<T>> ready = new CompletableFuture<>();
  private final ReadWriteLock lock = new ReentrantReadWriteLock(); // guards the visible entries
  private final List<Change> pending = new ArrayList<>(); // since the last progress event
  private final Transport transport;
  private final String prefix;
  private final CacheOptions options;
  private final Class<T> type;
  private final WatchStream source;
  private Contents latest = new Contents(); // differs from visible while a state is loading
  private Set<Entry> invalid = Set.of(); // among the changes that are being applied
  private volatile Contents visible; // null after a failure
  private volatile RuntimeException failure;
  private volatile long progressNanos;
  private volatile boolean closed;

  private PrefixCache(
      Transport transport, Duration timeout, String prefix, CacheOptions options, Class<T> type) {
    this.transport = transport;
    this.prefix = prefix;
    this.options = options;
    this.type = type;
    this.source =
        WatchStream.open(
            transport,
            timeout,
            prefix.isEmpty() ? options.watch : options.watch.withPrefixes(prefix));
  }

  static <T> PendingResource<PrefixCache<T>> open(
      Transport transport, Duration timeout, String prefix, CacheOptions options, Class<T> type) {
    var cache = new PrefixCache<>(transport, timeout, prefix, options, type);
    Future<?> timer =
        transport.schedule(
            () -> cache.serial.execute(() -> cache.timeOut(timeout)), timeout.toNanos());
    cache.ready.whenComplete((_, error) -> timer.cancel(false));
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
    Entry entry = read(entries -> entries.get(key));
    if (!key.startsWith(prefix)) {
      throw Errors.invalid(
          "INVALID_KEY",
          "the key \"%s\" is outside the cached prefix \"%s\"".formatted(key, prefix));
    }
    return Optional.ofNullable(entry).map(this::decode);
  }

  /** Returns a copy of all entries, in the server's key order. */
  public List<Entry> entries() {
    return read(entries -> List.copyOf(entries.values())).stream()
        .map(entry -> Map.entry(entry.key().getBytes(UTF_8), entry))
        .sorted(Map.Entry.comparingByKey(Arrays::compareUnsigned))
        .map(Map.Entry::getValue)
        .toList();
  }

  /** Returns the decoded {@link #entries} by key, in the same order. */
  public Map<String, T> snapshot() {
    Map<String, T> documents = new LinkedHashMap<>();
    entries().forEach(entry -> documents.put(entry.key(), decode(entry)));
    return Collections.unmodifiableMap(documents);
  }

  /** Returns the number of keys. */
  public int size() {
    return read(Map::size);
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

  private T decode(Entry entry) {
    return type == Entry.class ? type.cast(entry) : entry.value(type);
  }

  private <R> R read(Function<Map<String, Entry>, R> reader) {
    Contents contents = visible;
    if (closed || transport.isClosed()) {
      throw Errors.closed(closed ? "the cache" : "the client");
    }
    if (contents == null) {
      throw failure;
    }

    lock.readLock().lock();
    try {
      return reader.apply(contents.entries);
    } finally {
      lock.readLock().unlock();
    }
  }

  /** Bypasses the client's executor, so that only its own listener can make the cache stale. */
  private void follow() {
    boolean validates = type != Entry.class || options.validation.strictType() != null;
    continueAfter(source.next(), validates ? this::validateAll : this::applyAll);
  }

  /** Leaves the network thread, because the codec and the callback may block. */
  private void validateAll(List<Change> changes) {
    continueAfter(
        CompletableFuture.supplyAsync(() -> invalidEntries(changes), Threads.POOL)
            .thenCompose(this::report),
        entries -> {
          invalid = entries;
          applyAll(changes);
        });
  }

  private Map<Entry, DecodingException> invalidEntries(List<Change> changes) {
    Map<Entry, DecodingException> errors = new LinkedHashMap<>();
    for (Entry entry : changes.stream().flatMap(change -> change.entry().stream()).toList()) {
      try {
        if (options.validation.strictType() != null) {
          entry.strictValue(options.validation.strictType());
        }
        decode(entry);
      } catch (DecodingException e) {
        errors.put(entry, e);
      }
    }
    return errors;
  }

  private CompletableFuture<Set<Entry>> report(Map<Entry, DecodingException> errors) {
    if (errors.isEmpty()) {
      return CompletableFuture.completedFuture(Set.of());
    }

    Consumer<DecodingException> onInvalid =
        Objects.requireNonNullElse(options.validation.onInvalid(), this::warn);
    return CompletableFuture.supplyAsync(
        () -> {
          errors.forEach((entry, error) -> call(entry.key(), () -> onInvalid.accept(error)));
          return errors.keySet();
        },
        options.validation.onInvalid() == null ? Threads.POOL : transport.executor());
  }

  private void warn(DecodingException error) {
    LOG.log(
        System.Logger.Level.WARNING,
        "the cache of \"%s\" ignores a value: %s".formatted(prefix, error.getMessage()));
  }

  private <R> void continueAfter(CompletableFuture<R> future, Consumer<R> action) {
    future.whenComplete((result, error) ->
        serial.execute(() -> {
          if (error != null) {
            fail(Futures.unwrap(error));
          } else if (failure == null) {
            action.accept(result);
          }
        }));
  }

  /** Applies the changes of one message, and pauses until the listener has received them. */
  private void applyAll(List<Change> changes) {
    List<Runnable> notifications = new ArrayList<>();
    for (Change change : changes) {
      switch (change.kind()) {
        case PUT, DELETED, EXPIRED, UNMATCHED -> receive(change);
        case RESET -> {
          pending.clear();
          latest = new Contents();
        }
        case PROGRESS -> publish(notifications);
      }
    }

    if (notifications.isEmpty()) {
      follow();
    } else {
      Runnable notifyAll = () -> notifications.forEach(Runnable::run);
      continueAfter(CompletableFuture.runAsync(notifyAll, transport.executor()), _ -> follow());
    }
  }

  /** Delays a change of the visible state, because its transaction may not be complete yet. */
  private void receive(Change change) {
    String key = change.key();
    boolean valid = change.entry().filter(invalid::contains).isEmpty();
    if (latest == visible) {
      if (valid) {
        pending.add(change);
      }
      return;
    }

    if (valid) {
      update(key, change.entry().orElse(null));
    } else if (visible != null && !latest.entries.containsKey(key)) {
      // After a reset, the last valid entry is still in the visible state.
      update(key, visible.entries.get(key));
    }
    checkBounds();
  }

  /** Makes the pending changes or the loaded state visible, and adds the listener's calls. */
  private void publish(List<Runnable> notifications) {
    lock.writeLock().lock();
    try {
      for (Change change : pending) {
        Entry current = change.entry().orElse(null);
        Entry previous = update(change.key(), current);
        if (options.listener != null && differ(previous, current)) {
          notifications.add(() -> notifyOf(change.key(), previous, current));
        }
      }
    } finally {
      lock.writeLock().unlock();
    }
    pending.clear();
    checkBounds();

    Contents before = visible;
    Contents after = latest;
    if (options.listener != null && before != null && before != after) {
      notifications.add(() -> notifyOfReset(before.entries, after.entries));
    }
    visible = after;
    progressNanos = System.nanoTime();
    ready.complete(this);
  }

  private static boolean differ(Entry previous, Entry current) {
    return previous == null ? current != null : (current == null || !previous.isSameWrite(current));
  }

  private void notifyOfReset(Map<String, Entry> before, Map<String, Entry> after) {
    for (Entry previous : before.values()) {
      if (!after.containsKey(previous.key())) {
        notifyOf(previous.key(), previous, null);
      }
    }

    for (Entry current : after.values()) {
      Entry previous = before.get(current.key());
      if (differ(previous, current)) {
        notifyOf(current.key(), previous, current);
      }
    }
  }

  private void notifyOf(String key, Entry previous, Entry current) {
    call(
        key,
        () ->
            options.listener.onChange(
                key, Optional.ofNullable(previous), Optional.ofNullable(current)));
  }

  private void call(String key, Runnable listener) {
    if (closed || transport.isClosed()) {
      return;
    }

    try {
      listener.run();
    } catch (Throwable e) {
      String message =
          "the cache of \"%s\" stopped, because its listener failed on \"%s\"; open a new cache"
              .formatted(prefix, key);
      if (!closed && !transport.isClosed()) {
        LOG.log(System.Logger.Level.WARNING, message, e);
      }

      var error = new KvException(Code.UNKNOWN, "CALLBACK_FAILED", message, Map.of("key", key));
      error.initCause(e);
      throw error;
    }
  }

  /** Stores an entry, or removes the key if the entry is null. Returns the previous entry. */
  private Entry update(String key, Entry entry) {
    Entry previous = entry == null ? latest.entries.remove(key) : latest.entries.put(key, entry);
    latest.bytes += sizeOf(entry) - sizeOf(previous);
    return previous;
  }

  private void checkBounds() {
    checkBound("maxKeys", latest.entries.size(), options.maxKeys);
    checkBound("maxBytes", latest.bytes, options.maxBytes);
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

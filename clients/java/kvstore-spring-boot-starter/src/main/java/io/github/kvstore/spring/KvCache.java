package io.github.kvstore.spring;

import io.github.kvstore.client.Entry;
import io.github.kvstore.client.InvalidArgumentException;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.PutOptions;
import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.apache.commons.logging.LogFactory;
import org.springframework.cache.Cache;
import org.springframework.cache.support.SimpleValueWrapper;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** A Spring cache with one key per entry. */
final class KvCache implements Cache {
  private final ThrottledLog log = new ThrottledLog(LogFactory.getLog(KvCache.class));
  private final KvClient client;
  private final CacheCodec codec;
  private final KvCacheKeyConverter keys;
  private final CacheExecutor executor;
  private final String name;
  private final String prefix;
  private final PutOptions options;
  private final Consumer<String> lookups;
  private final Map<String, Load> loads = new ConcurrentHashMap<>();

  /** A load in progress, which concurrent misses share. An asynchronous load has no thread. */
  private record Load(Thread thread, CompletableFuture<Object> result) {}

  KvCache(
      KvClient client,
      CacheCodec codec,
      KvCacheKeyConverter keys,
      CacheExecutor executor,
      String name,
      String prefix,
      Duration ttl,
      Consumer<String> lookups) {
    this.client = client;
    this.codec = codec;
    this.keys = keys;
    this.executor = executor;
    this.name = name;
    this.prefix = prefix;
    this.options = ttl.isZero() ? PutOptions.defaults() : PutOptions.ttl(ttl);
    this.lookups = lookups;
  }

  @Override
  public String getName() {
    return name;
  }

  @Override
  public KvClient getNativeCache() {
    return client;
  }

  @Override
  public ValueWrapper get(Object key) {
    return decodeAndCount(client.get(storeKey(key)));
  }

  @Override
  @SuppressWarnings("unchecked")
  public <T> T get(Object key, Class<T> type) {
    ValueWrapper cached = get(key);
    Object value = cached == null ? null : cached.get();
    Assert.state(
        value == null || type == null || ClassUtils.isAssignableValue(type, value),
        () ->
            "cache "
                + name
                + " holds a "
                + value.getClass().getName()
                + ", not a "
                + type.getName());
    return (T) value;
  }

  @Override
  @SuppressWarnings("unchecked")
  public <T> T get(Object key, Callable<T> loader) {
    ValueWrapper cached = get(key);
    if (cached != null) {
      return (T) cached.get();
    }
    String storeKey = storeKey(key);
    var load = new Load(Thread.currentThread(), new CompletableFuture<>());
    Load running = loads.putIfAbsent(storeKey, load);
    if (running != null) {
      Assert.state(
          running.thread() != Thread.currentThread(),
          "a loader of cache " + name + " requests its own key");
      return (T) waitFor(running, key, loader);
    }
    try {
      // Another load may have finished since the miss.
      cached = decode(client.get(storeKey));
      Object value = cached == null ? callAndStore(key, storeKey, loader) : cached.get();
      finish(storeKey, load, value, null);
      return (T) value;
    } catch (RuntimeException | Error e) {
      finish(storeKey, load, null, e);
      throw e;
    }
  }

  @Override
  public CompletableFuture<ValueWrapper> retrieve(Object key) {
    return onExecutor(client.async().get(storeKey(key)), this::decodeAndCount);
  }

  @Override
  @SuppressWarnings("unchecked")
  public <T> CompletableFuture<T> retrieve(Object key, Supplier<CompletableFuture<T>> loader) {
    String storeKey = storeKey(key);
    return (CompletableFuture<T>)
        retrieve(key)
            .thenCompose(cached ->
                cached == null
                    ? loadAsync(storeKey, loader)
                    : CompletableFuture.completedFuture(cached.get()));
  }

  @Override
  public void put(Object key, Object value) {
    store(storeKey(key), value);
  }

  @Override
  public ValueWrapper putIfAbsent(Object key, Object value) {
    String storeKey = storeKey(key);
    String text = encode(value);
    if (text != null) {
      try {
        return client.transact(txn -> {
          ValueWrapper existing = decode(txn.get(storeKey));
          if (existing == null) {
            txn.putText(storeKey, text, options);
          }
          return existing;
        });
      } catch (InvalidArgumentException e) {
        logSkipped(value, e);
      }
    }
    return decode(client.get(storeKey));
  }

  @Override
  public void evict(Object key) {
    evictIfPresent(key);
  }

  @Override
  public boolean evictIfPresent(Object key) {
    return client.delete(storeKey(key));
  }

  @Override
  public void clear() {
    invalidate();
  }

  @Override
  public boolean invalidate() {
    return client.deleteRange(KeyRange.prefix(prefix)) > 0;
  }

  private String storeKey(Object key) {
    return prefix + Keys.shorten(keys.convert(key));
  }

  private Object callAndStore(Object key, String storeKey, Callable<?> loader) {
    Object value;
    try {
      value = loader.call();
    } catch (Exception e) {
      throw new ValueRetrievalException(key, loader, e);
    }
    store(storeKey, value);
    return value;
  }

  private <T> CompletableFuture<Object> loadAsync(
      String storeKey, Supplier<CompletableFuture<T>> loader) {
    var load = new Load(null, new CompletableFuture<>());
    Load running = loads.putIfAbsent(storeKey, load);
    if (running != null) {
      return running.result();
    }
    onExecutor(client.async().get(storeKey), this::decode)
        .thenCompose(cached ->
            cached == null
                ? executor
                    .withLoader(loader)
                    .<Object>thenApplyAsync(
                        value -> {
                          store(storeKey, value);
                          return value;
                        },
                        executor)
                : CompletableFuture.completedFuture(cached.get()))
        .whenCompleteAsync((value, error) -> finish(storeKey, load, value, error), executor);
    return load.result();
  }

  /** Unlike {@code thenApplyAsync}, this also delivers a failure on the executor. */
  private <T, R> CompletableFuture<R> onExecutor(
      CompletableFuture<T> call, Function<T, R> function) {
    return call.handleAsync((result, error) -> function.apply(call.join()), executor);
  }

  /** Stores a value. If it cannot be cached, this removes the older entry, which is now stale. */
  private void store(String storeKey, Object value) {
    String text = encode(value);
    if (text != null) {
      try {
        client.putText(storeKey, text, options);
        return;
      } catch (InvalidArgumentException e) {
        // For example, the entry exceeds the cluster's value size limit.
        logSkipped(value, e);
      }
    }

    client.delete(storeKey);
  }

  /** Returns null if the value cannot be cached. */
  private String encode(Object value) {
    return executor.withLoader(() -> {
      try {
        return codec.encode(value);
      } catch (IOException e) {
        logSkipped(value, e);
        return null;
      }
    });
  }

  private void logSkipped(Object value, Exception reason) {
    String type = value == null ? "null" : value.getClass().getTypeName();
    log.warn(type, "Not caching a " + type + " in cache " + name + ": " + reason.getMessage());
  }

  private void finish(String storeKey, Load load, Object value, Throwable error) {
    loads.remove(storeKey, load);
    if (error == null) {
      load.result().complete(value);
    } else {
      load.result().completeExceptionally(error);
    }
  }

  private static Object waitFor(Load load, Object key, Callable<?> loader) {
    try {
      return load.result().get();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new ValueRetrievalException(key, loader, e);
    } catch (ExecutionException e) {
      throw e.getCause() instanceof RuntimeException cause
          ? cause
          : new ValueRetrievalException(key, loader, e.getCause());
    }
  }

  private ValueWrapper decodeAndCount(Optional<Entry> entry) {
    ValueWrapper value = decode(entry);
    lookups.accept(isAbsent(entry) ? "miss" : value == null ? "unreadable" : "hit");
    return value;
  }

  /** An unreadable entry is a miss, because a deployment may have renamed or changed its class. */
  private ValueWrapper decode(Optional<Entry> entry) {
    if (isAbsent(entry)) {
      return null;
    }

    return executor.withLoader(() -> {
      try {
        return new SimpleValueWrapper(codec.decode(entry.get().text()));
      } catch (IOException | RuntimeException e) {
        log.warn(
            "unreadable", "Ignoring an unreadable entry of cache " + name + ": " + e.getMessage());
        return null;
      }
    });
  }

  private static boolean isAbsent(Optional<Entry> entry) {
    return entry.isEmpty() || (entry.get().isJson() && CacheCodec.isLegacy(entry.get().text()));
  }
}

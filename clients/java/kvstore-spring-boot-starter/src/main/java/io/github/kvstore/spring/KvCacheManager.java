package io.github.kvstore.spring;

import io.github.kvstore.client.KvClient;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BiConsumer;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.transaction.TransactionAwareCacheDecorator;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** Provides caches that all instances of an application share. Caches are created on first use. */
public final class KvCacheManager implements CacheManager {
  private final KvClient client;
  private final KvProperties.Cache properties;
  private final CacheCodec codec;
  private final KvCacheKeyConverter keys;
  private final CacheExecutor executor;
  private final boolean transactionAware;
  private final Map<String, Cache> caches = new ConcurrentHashMap<>();
  private final List<BiConsumer<String, String>> listeners = new CopyOnWriteArrayList<>();

  /**
   * Creates a manager with the default serializer and key converter.
   *
   * @param trustedPackages the packages or classes of cached values, apart from JDK value types
   * @param loader the loader of those classes
   */
  public KvCacheManager(
      KvClient client,
      KvProperties.Cache properties,
      Collection<String> trustedPackages,
      ClassLoader loader) {
    this(client, properties, trustedPackages, loader, null, KvCacheKeyConverter.standard(), false);
  }

  /**
   * Creates a manager with a custom serializer or key converter.
   *
   * @param serializer the serializer of values, or null for the default format
   * @param transactionAware whether puts and evictions in a transaction wait for its commit
   */
  public KvCacheManager(
      KvClient client,
      KvProperties.Cache properties,
      Collection<String> trustedPackages,
      ClassLoader loader,
      KvCacheSerializer serializer,
      KvCacheKeyConverter keys,
      boolean transactionAware) {
    Assert.state(
        !transactionAware
            || ClassUtils.isPresent(
                "org.springframework.transaction.support.TransactionSynchronization",
                KvCacheManager.class.getClassLoader()),
        "kvstore.cache.transaction-aware needs spring-tx on the class path");

    ClassLoader classes = loader == null ? ClassUtils.getDefaultClassLoader() : loader;
    this.client = client;
    this.properties = properties;
    this.codec = new CacheCodec(trustedPackages, classes, serializer);
    this.keys = keys;
    this.executor = new CacheExecutor(classes);
    this.transactionAware = transactionAware;
    properties.caches().keySet().forEach(this::getCache);
  }

  @Override
  public Cache getCache(String name) {
    return caches.computeIfAbsent(name, this::create);
  }

  @Override
  public Set<String> getCacheNames() {
    return Set.copyOf(caches.keySet());
  }

  /** Calls the listener with the cache name and the result of each lookup. */
  void onLookup(BiConsumer<String, String> listener) {
    listeners.add(listener);
  }

  private Cache create(String name) {
    KvProperties.NamedCache named = properties.caches().get(name);
    Duration ttl = named == null ? properties.ttl() : named.ttl();
    String prefix = properties.keyPrefix() + Keys.escape(name) + "/";

    Cache cache =
        new KvCache(
            client,
            codec,
            keys,
            executor,
            name,
            prefix,
            ttl,
            result -> listeners.forEach(listener -> listener.accept(name, result)));
    return transactionAware ? new TransactionAwareCacheDecorator(cache) : cache;
  }
}

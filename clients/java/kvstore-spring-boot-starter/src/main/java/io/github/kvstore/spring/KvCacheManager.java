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

/** Provides caches that all instances of an application share. Caches are created on first use. */
public final class KvCacheManager implements CacheManager {
  private final KvClient client;
  private final KvProperties.Cache properties;
  private final CacheCodec codec;
  private final Map<String, Cache> caches = new ConcurrentHashMap<>();
  private final List<BiConsumer<String, String>> listeners = new CopyOnWriteArrayList<>();

  /**
   * Creates a manager that maps values with the client's codec.
   *
   * @param trustedPackages the packages or classes of cached values, apart from JDK value types
   * @param loader the loader of those classes
   */
  public KvCacheManager(
      KvClient client,
      KvProperties.Cache properties,
      Collection<String> trustedPackages,
      ClassLoader loader) {
    this.client = client;
    this.properties = properties;
    this.codec = new CacheCodec(client.codec(), new ValueTypes(trustedPackages, loader));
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
    return new KvCache(
        client,
        codec,
        name,
        prefix,
        ttl,
        result -> listeners.forEach(listener -> listener.accept(name, result)));
  }
}

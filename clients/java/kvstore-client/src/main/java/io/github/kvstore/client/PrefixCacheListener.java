package io.github.kvstore.client;

import java.util.Optional;

/**
 * Receives the changes of a {@link PrefixCache}; see {@link CacheOptions#withOnChange}.
 *
 * <p>Calls run on the client's executor, one at a time and in order, and may block, read the cache
 * or close it. Changes are not queued, so a slow listener delays the cache. An exception fails the
 * cache, because the application has missed a change.
 */
@FunctionalInterface
public interface PrefixCacheListener {
  /**
   * Reports a change that the cache has applied. The initial state causes no calls, and a reset
   * causes one for each key that differs. The first call may precede the return of {@code cache}.
   *
   * @param key the key, including its prefix
   * @param previous the entry before the change, or empty if the key was not cached
   * @param current the entry after the change, or empty if the key was removed
   */
  void onChange(String key, Optional<Entry> previous, Optional<Entry> current);
}

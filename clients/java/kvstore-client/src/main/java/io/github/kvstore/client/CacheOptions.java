package io.github.kvstore.client;

import java.util.Objects;

/** Immutable options for a {@link PrefixCache}. */
public final class CacheOptions {
  private static final CacheOptions DEFAULTS =
      new CacheOptions(100_000, 64L << 20, WatchOptions.all().withState().withProgress(), null);

  final long maxKeys;
  final long maxBytes;
  final WatchOptions watch;
  final PrefixCacheListener listener; // null if unset

  private CacheOptions(
      long maxKeys, long maxBytes, WatchOptions watch, PrefixCacheListener listener) {
    this.maxKeys = maxKeys;
    this.maxBytes = maxBytes;
    this.watch = watch;
    this.listener = listener;
  }

  /** Returns the defaults: no filter, and at most 100,000 keys and 64 MiB. */
  public static CacheOptions defaults() {
    return DEFAULTS;
  }

  /** Sets the number of keys above which the cache fails. */
  public CacheOptions withMaxKeys(int maxKeys) {
    return new CacheOptions(Checks.limit("maxKeys", maxKeys), maxBytes, watch, listener);
  }

  /** Sets the total size of keys and values above which the cache fails. */
  public CacheOptions withMaxBytes(long maxBytes) {
    return new CacheOptions(maxKeys, Checks.limit("maxBytes", maxBytes), watch, listener);
  }

  /** Adds tests that a document must pass to be cached. */
  public CacheOptions withFilter(FieldTest... tests) {
    return new CacheOptions(maxKeys, maxBytes, watch.withFilter(tests), listener);
  }

  /** Sets the listener that runs after each change of the cache. */
  public CacheOptions withOnChange(PrefixCacheListener listener) {
    return new CacheOptions(maxKeys, maxBytes, watch, Objects.requireNonNull(listener, "listener"));
  }
}

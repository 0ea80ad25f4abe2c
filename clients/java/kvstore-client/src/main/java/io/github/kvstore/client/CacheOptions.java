package io.github.kvstore.client;

import java.lang.reflect.Type;
import java.util.Objects;
import java.util.function.Consumer;

/** Immutable options for a {@link PrefixCache}. */
public final class CacheOptions {
  private static final CacheOptions DEFAULTS =
      new CacheOptions(
          100_000,
          64L << 20,
          WatchOptions.all().withState().withProgress(),
          null,
          new Validation(null, null));

  final long maxKeys;
  final long maxBytes;
  final WatchOptions watch;
  final PrefixCacheListener listener; // null if unset
  final Validation validation;

  /** Both components are null if unset. */
  record Validation(Type strictType, Consumer<DecodingException> onInvalid) {}

  private CacheOptions(
      long maxKeys,
      long maxBytes,
      WatchOptions watch,
      PrefixCacheListener listener,
      Validation validation) {
    this.maxKeys = maxKeys;
    this.maxBytes = maxBytes;
    this.watch = watch;
    this.listener = listener;
    this.validation = validation;
  }

  /** Returns the defaults: no filter, and at most 100,000 keys and 64 MiB. */
  public static CacheOptions defaults() {
    return DEFAULTS;
  }

  /** Sets the number of keys above which the cache fails. */
  public CacheOptions withMaxKeys(int maxKeys) {
    return new CacheOptions(
        Checks.limit("maxKeys", maxKeys), maxBytes, watch, listener, validation);
  }

  /** Sets the total size of keys and values above which the cache fails. */
  public CacheOptions withMaxBytes(long maxBytes) {
    return new CacheOptions(
        maxKeys, Checks.limit("maxBytes", maxBytes), watch, listener, validation);
  }

  /** Adds tests that a document must pass to be cached. */
  public CacheOptions withFilter(FieldTest... tests) {
    return new CacheOptions(maxKeys, maxBytes, watch.withFilter(tests), listener, validation);
  }

  /** Sets the listener that runs after each change of the cache. */
  public CacheOptions withOnChange(PrefixCacheListener listener) {
    return new CacheOptions(
        maxKeys, maxBytes, watch, Objects.requireNonNull(listener, "listener"), validation);
  }

  /**
   * Sets the callback for the values that a typed cache ignores because they do not fit its type.
   * It runs on the client's executor. By default, the cache logs a warning.
   */
  public CacheOptions withOnInvalid(Consumer<DecodingException> onInvalid) {
    var changed =
        new Validation(validation.strictType(), Objects.requireNonNull(onInvalid, "onInvalid"));
    return new CacheOptions(maxKeys, maxBytes, watch, listener, changed);
  }

  /**
   * Like {@link #withOnInvalid}, but the cache also ignores each value that {@link
   * Entry#strictValue} cannot decode as this type, such as one with a misspelled member.
   */
  public CacheOptions withValidation(Type type, Consumer<DecodingException> onInvalid) {
    var checked =
        new Validation(
            Objects.requireNonNull(type, "type"), Objects.requireNonNull(onInvalid, "onInvalid"));
    return new CacheOptions(maxKeys, maxBytes, watch, listener, checked);
  }
}

package io.github.kvstore.client;

import java.time.Duration;

/**
 * Immutable options for an addition in a transaction. The TTL applies only if the addition creates
 * the key.
 */
public final class AddOptions {
  private static final AddOptions DEFAULTS = new AddOptions(null, 0);

  final String pointer; // null if unset
  final int ttl; // 0 if unset

  private AddOptions(String pointer, int ttl) {
    this.pointer = pointer;
    this.ttl = ttl;
  }

  /** Returns the default options. */
  public static AddOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withPointer} applied. */
  public static AddOptions pointer(String pointer) {
    return DEFAULTS.withPointer(pointer);
  }

  /** Returns the defaults with {@link #withTtl} applied. */
  public static AddOptions ttl(Duration ttl) {
    return DEFAULTS.withTtl(ttl);
  }

  /** Selects the part of the document at a JSON Pointer, such as {@code /address/zip}. */
  public AddOptions withPointer(String pointer) {
    return new AddOptions(Checks.pointer(pointer), ttl);
  }

  /** Sets the time to live, which is rounded up to whole seconds. */
  public AddOptions withTtl(Duration ttl) {
    return new AddOptions(pointer, Checks.ttlSeconds(ttl));
  }
}

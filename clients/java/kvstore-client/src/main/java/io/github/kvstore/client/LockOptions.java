package io.github.kvstore.client;

import java.time.Duration;

/** Immutable options for acquiring a lock or campaigning in an election. */
public final class LockOptions {
  private static final LockOptions DEFAULTS = new LockOptions(null, null, null);

  final Duration ttl; // null for the cluster's default
  final Object value;
  final Duration timeout; // null to wait indefinitely

  private LockOptions(Duration ttl, Object value, Duration timeout) {
    this.ttl = ttl;
    this.value = value;
    this.timeout = timeout;
  }

  /**
   * Returns the defaults: the value null, no timeout, and a TTL of ten times the cluster's election
   * timeout, at least 10 seconds.
   */
  public static LockOptions defaults() {
    return DEFAULTS;
  }

  /** Sets how long the lock outlives a crashed holder, rounded up to whole seconds. */
  public LockOptions withTtl(Duration ttl) {
    return new LockOptions(LeaseCalls.seconds(Checks.ttlSeconds(ttl)), value, timeout);
  }

  /** Sets the document in the lock's key, which describes the holder. */
  public LockOptions withValue(Object value) {
    return new LockOptions(ttl, value, timeout);
  }

  /** Fails the acquisition with {@link DeadlineExceededException} after this time. */
  public LockOptions withTimeout(Duration timeout) {
    return new LockOptions(ttl, value, Checks.timeout(timeout));
  }
}

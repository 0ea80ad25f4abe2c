package io.github.kvstore.client;

import java.time.Duration;

/** Immutable options for a {@link Worker}. */
public final class WorkOptions {
  private static final WorkOptions DEFAULTS = new WorkOptions(1, Duration.ofSeconds(30));

  final int concurrency;
  final Duration ttl;

  private WorkOptions(int concurrency, Duration ttl) {
    this.concurrency = concurrency;
    this.ttl = ttl;
  }

  /** Returns the defaults: one job at a time, and a TTL of 30 seconds. */
  public static WorkOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withConcurrency} applied. */
  public static WorkOptions concurrency(int concurrency) {
    return DEFAULTS.withConcurrency(concurrency);
  }

  /** Sets the most jobs that are handled at the same time. */
  public WorkOptions withConcurrency(int concurrency) {
    Checks.limit("the concurrency", concurrency);
    return new WorkOptions(concurrency, ttl);
  }

  /**
   * Sets how long a claim outlives a crashed worker, rounded up to whole seconds. A handler may run
   * for longer, because the worker renews its claim.
   */
  public WorkOptions withTtl(Duration ttl) {
    return new WorkOptions(concurrency, LeaseCalls.seconds(Checks.ttlSeconds(ttl)));
  }
}

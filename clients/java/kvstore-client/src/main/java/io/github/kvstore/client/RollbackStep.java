package io.github.kvstore.client;

import java.time.Duration;
import java.util.Optional;

/** The part of a {@link RollbackPlan} that returns one key to a past version. */
public final class RollbackStep {
  final io.github.kvstore.v1.RollbackStep message;

  RollbackStep(io.github.kvstore.v1.RollbackStep message) {
    this.message = message;
  }

  /** Returns the key. */
  public String key() {
    return message.getKey();
  }

  /** Returns the version to restore, or 0 if the step deletes the key. */
  public long toVersion() {
    return message.getToVersion();
  }

  /** Returns the version that the key must still have, or 0 if it must still be missing. */
  public long ifVersion() {
    return message.getIfVersion();
  }

  /**
   * Returns the restored value's time to live, where zero means none. If the result is empty, the
   * version's last TTL starts again.
   */
  public Optional<Duration> ttl() {
    return message.hasTtl() ? Optional.of(LeaseCalls.seconds(message.getTtl())) : Optional.empty();
  }

  @Override
  public String toString() {
    return "RollbackStep[key=%s, toVersion=%s, ifVersion=%s]"
        .formatted(key(), toVersion(), ifVersion());
  }
}

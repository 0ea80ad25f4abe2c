package io.github.kvstore.client;

import java.time.Duration;
import java.util.Optional;

/**
 * Immutable options for the rollback of a key. They always have a condition, so that a rollback
 * never overwrites an unseen change.
 */
public final class RollbackOptions {
  final WriteOptions write;
  final Integer ttl; // null if unset, and 0 for a permanent value

  private RollbackOptions(WriteOptions write, Integer ttl) {
    this.write = write;
    this.ttl = ttl;
  }

  /** Rolls back only if the key has this version, where 0 revives a deleted key. */
  public static RollbackOptions ifVersion(long version) {
    return new RollbackOptions(WriteOptions.ifVersion(version), null);
  }

  /** Rolls back only if the key is as a get returned it. */
  public static RollbackOptions ifUnchanged(Optional<Entry> entry) {
    return new RollbackOptions(WriteOptions.ifUnchanged(entry), null);
  }

  /** Sets the restored value's time to live. By default, the version's last TTL starts again. */
  public RollbackOptions withTtl(Duration ttl) {
    return new RollbackOptions(write, Checks.ttlSeconds(ttl));
  }

  /** Restores the value permanently, even if its version had a TTL or a lease. */
  public RollbackOptions withoutTtl() {
    return new RollbackOptions(write, 0);
  }

  /** Sets a comment for the key history, of 1 to 256 bytes. */
  public RollbackOptions withComment(String comment) {
    return new RollbackOptions(write.withComment(comment), ttl);
  }

  /** Sets the idempotency key, of 1 to 64 bytes. By default, each call generates a random id. */
  public RollbackOptions withRequestId(String requestId) {
    return new RollbackOptions(write.withRequestId(requestId), ttl);
  }
}

package io.github.kvstore.client;

import java.time.Duration;
import java.util.List;

/**
 * The server's description of a lease.
 *
 * @param id the lease's id
 * @param grantedTtl the time that the grant and each renewal allow
 * @param ttl the time left, rounded up to whole seconds
 * @param owner the user who was granted the lease; empty without authentication
 * @param keys up to 1,000 attached keys that the user may read, if they were requested
 * @param moreKeys whether {@code keys} may be incomplete
 */
public record LeaseInfo(
    long id, Duration grantedTtl, Duration ttl, String owner, List<String> keys, boolean moreKeys) {
  /** Copies the keys, so that the record is immutable. */
  public LeaseInfo {
    keys = List.copyOf(keys);
  }
}

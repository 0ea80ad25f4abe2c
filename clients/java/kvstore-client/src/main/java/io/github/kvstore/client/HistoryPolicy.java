package io.github.kvstore.client;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalLong;

/** The limits and the state of the history of a prefix or a pattern. */
public final class HistoryPolicy {
  private final io.github.kvstore.v1.HistoryPolicy message;

  HistoryPolicy(io.github.kvstore.v1.HistoryPolicy message) {
    this.message = message;
  }

  /** Returns the prefix of the covered keys, or the text of the pattern if the policy has one. */
  public String prefix() {
    return message.getPrefix();
  }

  /** Returns the pattern of the covered keys, unless the policy has a prefix. */
  public Optional<String> pattern() {
    return Optional.of(message.getPattern()).filter(pattern -> !pattern.isEmpty());
  }

  /** Returns the character that ends a segment of the pattern. */
  public String delimiter() {
    return message.getDelimiter();
  }

  /** Returns the number of versions that each key keeps, including the newest. */
  public int versions() {
    return message.getVersions();
  }

  /** Returns how long a version is kept after it was replaced or deleted. */
  public Duration keep() {
    return LeaseCalls.seconds(message.getKeepSeconds());
  }

  /** Returns whether the values that existed before the policy have been recorded. */
  public boolean ready() {
    return message.getReady();
  }

  /** Returns the earliest time for {@link KvClient#planRollback}, once the policy is ready. */
  public Optional<Instant> earliest() {
    return timeIf(message.hasEarliestMs(), message.getEarliestMs());
  }

  /** Returns the earliest time for {@link KvClient#getAt}, once the policy is ready. */
  public Optional<Instant> consistentSince() {
    return timeIf(message.hasConsistentSinceMs(), message.getConsistentSinceMs());
  }

  /** Returns the time until which earlier, higher limits still apply, during a grace period. */
  public Optional<Instant> graceUntil() {
    return timeIf(message.hasGraceUntilMs(), message.getGraceUntilMs());
  }

  private static Optional<Instant> timeIf(boolean isPresent, long unixMillis) {
    return isPresent ? Optional.of(Instant.ofEpochMilli(unixMillis)) : Optional.empty();
  }

  /** Returns the estimated size of one replica, if it is known and the user may see it. */
  public OptionalLong sizeBytes() {
    return message.hasSizeBytes() ? OptionalLong.of(message.getSizeBytes()) : OptionalLong.empty();
  }

  @Override
  public String toString() {
    return "HistoryPolicy[prefix=%s, versions=%s, keep=%s, ready=%s]"
        .formatted(prefix(), versions(), keep(), ready());
  }
}

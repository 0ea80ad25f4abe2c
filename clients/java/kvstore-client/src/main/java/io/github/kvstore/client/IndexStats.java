package io.github.kvstore.client;

import io.github.kvstore.v1.Index;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A secondary index with its size and use. A statistic is empty if it is unknown, or if the user
 * may not see it.
 */
public final class IndexStats {
  private final Index message;

  IndexStats(Index message) {
    this.message = message;
  }

  /** Returns the index's definition and the progress of its build. */
  public IndexInfo index() {
    return IndexCalls.infoOf(message);
  }

  /**
   * Returns the pattern of an index from {@link IndexOptions#ofPattern}. Its prefix is the text
   * before the first wildcard.
   */
  public Optional<String> pattern() {
    return Optional.of(message.getPattern()).filter(pattern -> !pattern.isEmpty());
  }

  /** Returns the estimated size of the index, for one replica of each shard. */
  public OptionalLong sizeBytes() {
    return message.hasSizeBytes() ? OptionalLong.of(message.getSizeBytes()) : OptionalLong.empty();
  }

  /**
   * Returns the number of pages that the index has served, on all nodes since each node started.
   */
  public OptionalLong reads() {
    return message.hasReads() ? OptionalLong.of(message.getReads()) : OptionalLong.empty();
  }

  /** Returns the time of the last of the {@link #reads}. */
  public Optional<Instant> lastRead() {
    return message.hasLastReadMs()
        ? Optional.of(Instant.ofEpochMilli(message.getLastReadMs()))
        : Optional.empty();
  }

  @Override
  public String toString() {
    return "IndexStats[index=%s, pattern=%s, sizeBytes=%s, reads=%s, lastRead=%s]"
        .formatted(index(), pattern(), sizeBytes(), reads(), lastRead());
  }
}

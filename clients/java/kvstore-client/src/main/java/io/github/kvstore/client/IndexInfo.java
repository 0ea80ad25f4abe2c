package io.github.kvstore.client;

import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A secondary index with the progress of its build, its size and its use. Only {@link
 * KvClient#listIndexes} reports the size and the use. A statistic is empty if it is unknown, or if
 * the user may not see it.
 *
 * @param name the index's name
 * @param prefix the prefix of the keys that the index covers
 * @param fields the indexed fields, as field expressions
 * @param segments the number of leading key segments that name a partition, or 0 without partitions
 * @param delimiter the character that ends a segment; empty if {@code segments} is 0
 * @param ready whether every shard has reported that its build is complete
 * @param shards the number of shards
 * @param shardsReady the number of shards whose build is complete
 * @param shardsUnavailable the number of shards that did not respond
 * @param documentsBackfilled the number of existing documents that the build has indexed
 * @param pattern the pattern of an index from {@link IndexOptions#ofPattern}, whose prefix is the
 *     text before the first wildcard
 * @param sizeBytes the estimated size of the index, for one replica of each shard
 * @param reads the number of pages that the index has served, on all nodes since each node started
 * @param lastRead the time of the last of those reads
 */
public record IndexInfo(
    String name,
    String prefix,
    List<String> fields,
    int segments,
    String delimiter,
    boolean ready,
    int shards,
    int shardsReady,
    int shardsUnavailable,
    long documentsBackfilled,
    Optional<String> pattern,
    OptionalLong sizeBytes,
    OptionalLong reads,
    Optional<Instant> lastRead) {
  /** Copies the fields, so that the record is immutable. */
  public IndexInfo {
    fields = List.copyOf(fields);
  }
}

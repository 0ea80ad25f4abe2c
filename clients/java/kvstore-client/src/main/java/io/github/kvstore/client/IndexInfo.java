package io.github.kvstore.client;

import java.util.List;

/**
 * A secondary index and the progress of its build.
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
    long documentsBackfilled) {
  /** Copies the fields, so that the record is immutable. */
  public IndexInfo {
    fields = List.copyOf(fields);
  }
}

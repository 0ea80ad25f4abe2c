package io.github.kvstore.client;

import java.util.List;

/**
 * How the first page of a query was read.
 *
 * @param indexes the names of the indexes that were used
 * @param shardsRead the number of shards that were read
 * @param shardsScanned the number of those shards that scanned instead of using an index
 * @param scanReason why a shard used no index; empty if {@code shardsScanned} is 0
 * @param rowsExamined the number of documents that were read to produce the page
 * @param rowsReturned the number of entries in the page
 */
public record QueryPlan(
    List<String> indexes,
    int shardsRead,
    int shardsScanned,
    String scanReason,
    long rowsExamined,
    int rowsReturned) {
  /** Copies the names, so that the record is immutable. */
  public QueryPlan {
    indexes = List.copyOf(indexes);
  }
}

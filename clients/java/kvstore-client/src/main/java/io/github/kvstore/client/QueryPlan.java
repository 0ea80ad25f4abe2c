package io.github.kvstore.client;

import java.util.List;
import java.util.Optional;

/**
 * How the first page of a query was read.
 *
 * @param indexes the names of the indexes that were used
 * @param shardsRead the number of shards that were read
 * @param shardsScanned the number of those shards that scanned instead of using an index
 * @param scanReason why a shard used no index; empty if {@code shardsScanned} is 0
 * @param rowsExamined the number of documents that were read to produce the page
 * @param rowsReturned the number of entries in the page
 * @param entriesExamined the number of index entries that were read, including the planner's probes
 * @param rowsSkipped the number of deleted, expired or overwritten rows that were skipped
 * @param advice the command that creates an index for this query, if a further index would help
 */
public record QueryPlan(
    List<String> indexes,
    int shardsRead,
    int shardsScanned,
    String scanReason,
    long rowsExamined,
    int rowsReturned,
    long entriesExamined,
    long rowsSkipped,
    Optional<String> advice) {
  /** Copies the names, so that the record is immutable. */
  public QueryPlan {
    indexes = List.copyOf(indexes);
  }
}

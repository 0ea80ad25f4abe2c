package io.github.kvstore.client;

import java.util.Optional;

/** A query's plan with the work that the first page took besides reading documents. */
public final class QueryProfile {
  private final QueryPlan plan;
  private final long entriesExamined;
  private final long rowsSkipped;
  private final String advice;

  QueryProfile(QueryPlan plan, long entriesExamined, long rowsSkipped, String advice) {
    this.plan = plan;
    this.entriesExamined = entriesExamined;
    this.rowsSkipped = rowsSkipped;
    this.advice = advice;
  }

  /** Returns how the page was read. */
  public QueryPlan plan() {
    return plan;
  }

  /** Returns the number of index entries that were read, including the planner's probes. */
  public long entriesExamined() {
    return entriesExamined;
  }

  /** Returns the number of deleted, expired or overwritten rows that were skipped. */
  public long rowsSkipped() {
    return rowsSkipped;
  }

  /** Returns the command that creates an index for this query, if a further index would help. */
  public Optional<String> advice() {
    return Optional.of(advice).filter(command -> !command.isEmpty());
  }

  @Override
  public String toString() {
    return "QueryProfile[plan=%s, entriesExamined=%s, rowsSkipped=%s, advice=%s]"
        .formatted(plan, entriesExamined, rowsSkipped, advice());
  }
}

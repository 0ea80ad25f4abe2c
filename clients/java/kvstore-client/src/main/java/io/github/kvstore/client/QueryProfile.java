package io.github.kvstore.client;

/** A query's plan with the work that the first page took besides reading documents. */
public final class QueryProfile {
  private final QueryPlan plan;
  private final long entriesExamined;
  private final long rowsSkipped;

  QueryProfile(QueryPlan plan, long entriesExamined, long rowsSkipped) {
    this.plan = plan;
    this.entriesExamined = entriesExamined;
    this.rowsSkipped = rowsSkipped;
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

  @Override
  public String toString() {
    return "QueryProfile[plan=%s, entriesExamined=%s, rowsSkipped=%s]"
        .formatted(plan, entriesExamined, rowsSkipped);
  }
}

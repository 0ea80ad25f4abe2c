package io.github.kvstore.client;

import io.github.kvstore.v1.ListVersionsRequest;
import java.time.Instant;

/** Immutable options for reading past versions. */
public final class HistoryOptions {
  final ListVersionsRequest request;

  private HistoryOptions(ListVersionsRequest.Builder request) {
    this.request = request.build();
  }

  /** Returns the defaults. */
  public static HistoryOptions defaults() {
    return new HistoryOptions(ListVersionsRequest.newBuilder());
  }

  /** Omits the changes before this time. */
  public HistoryOptions withSince(Instant since) {
    return new HistoryOptions(request.toBuilder().setSinceMs(Checks.unixMillis(since)));
  }

  /** Returns only the newest version of each key, and only if that version removed the key. */
  public HistoryOptions withDeletedOnly() {
    return new HistoryOptions(request.toBuilder().setDeletedOnly(true));
  }

  /** Omits the values. */
  public HistoryOptions withoutValues() {
    return new HistoryOptions(request.toBuilder().setOmitValues(true));
  }

  /** Sets the number of versions per page, from 1 to 1,000. The default is 100. */
  public HistoryOptions withPageSize(int pageSize) {
    Checks.limit("the page size", pageSize);
    return new HistoryOptions(request.toBuilder().setLimit(pageSize));
  }
}

package io.github.kvstore.client;

import io.github.kvstore.v1.ReadAtRequest;

/** Immutable options for reading a range at a past time. */
public final class RangeAtOptions {
  final ReadAtRequest request;

  private RangeAtOptions(ReadAtRequest.Builder request) {
    this.request = request.build();
  }

  /** Returns the defaults. */
  public static RangeAtOptions defaults() {
    return new RangeAtOptions(ReadAtRequest.newBuilder());
  }

  /** Omits the values. */
  public RangeAtOptions withKeysOnly() {
    return new RangeAtOptions(request.toBuilder().setOmitValues(true));
  }

  /** Sets the number of entries per page, from 1 to 1,000. The default is 100. */
  public RangeAtOptions withPageSize(int pageSize) {
    Checks.limit("the page size", pageSize);
    return new RangeAtOptions(request.toBuilder().setLimit(pageSize));
  }
}

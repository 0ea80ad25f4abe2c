package io.github.kvstore.client;

/** The unread part of a range, with the controls that a {@link Scan} needs. */
interface ScanCursor<T> extends PageCursor<T> {
  /** Selects the Range call, or the Query call if only that can carry the tests. */
  static ScanCursor<Entry> of(KeyRange range, RangeOptions options, Json json) {
    return options.membership.isEmpty()
        ? RangeQuery.entries(range, options, json)
        : QueryCursor.of(range, QueryOptions.of(options), json);
  }

  ScanCursor<T> withConsistency(Consistency consistency);

  /** Like {@link #page(AsyncKvClient)}, with a size that applies only to this page. */
  Call<?, ?, Page<T>> page(AsyncKvClient client, int size);
}

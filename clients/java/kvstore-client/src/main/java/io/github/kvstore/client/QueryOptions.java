package io.github.kvstore.client;

import io.github.kvstore.v1.QueryRequest;
import java.util.List;
import java.util.stream.Stream;

/** Immutable options for a query: those of a range, membership tests and an order. */
public final class QueryOptions {
  private static final QueryOptions DEFAULTS =
      new QueryOptions(RangeOptions.defaults(), List.of(), null);

  final RangeOptions range;
  private final List<MembershipTest> membership;
  private final String orderBy; // null for key order

  private QueryOptions(RangeOptions range, List<MembershipTest> membership, String orderBy) {
    this.range = range;
    this.membership = membership;
    this.orderBy = orderBy;
  }

  /** Returns the default options. */
  public static QueryOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withFilter} applied. */
  public static QueryOptions filter(FieldTest... tests) {
    return DEFAULTS.withFilter(tests);
  }

  /** Returns the defaults with {@link #withOrderBy} applied. */
  public static QueryOptions orderBy(String pointer) {
    return DEFAULTS.withOrderBy(pointer);
  }

  /** Adds tests that a document must pass. */
  public QueryOptions withFilter(FieldTest... tests) {
    return with(range.withFilter(tests));
  }

  /** Adds membership tests that a document must pass. */
  public QueryOptions withMembership(MembershipTest... tests) {
    return new QueryOptions(
        range, Stream.concat(membership.stream(), Stream.of(tests)).toList(), orderBy);
  }

  /**
   * Orders the documents by the part at this JSON Pointer, and then by key.
   *
   * <p>This needs an index whose last field is this one, and whose other fields have an {@link
   * FieldTest#equal} test. Otherwise the query fails with FAILED_PRECONDITION, and {@link
   * KvException#metadata} has the {@code command} that creates the index, or the name of the {@code
   * index} that is still building.
   */
  public QueryOptions withOrderBy(String pointer) {
    return new QueryOptions(range, membership, Checks.pointer(pointer));
  }

  /** Returns the documents in descending order. */
  public QueryOptions withReverse() {
    return with(range.withReverse());
  }

  /** Returns at most this many entries in total. */
  public QueryOptions withLimit(long limit) {
    return with(range.withLimit(limit));
  }

  /** Fetches at most this many entries per call. By default, the server chooses. */
  public QueryOptions withPageSize(int pageSize) {
    return with(range.withPageSize(pageSize));
  }

  /** Omits the values. */
  public QueryOptions withKeysOnly() {
    return with(range.withKeysOnly());
  }

  /** Replaces each value with an object that maps these JSON Pointers to their parts. */
  public QueryOptions withFields(String... pointers) {
    return with(range.withFields(pointers));
  }

  /** Sets the consistency level. The default is linearizable. */
  public QueryOptions withConsistency(Consistency consistency) {
    return with(range.withConsistency(consistency));
  }

  private QueryOptions with(RangeOptions changed) {
    return new QueryOptions(changed, membership, orderBy);
  }

  /** Returns the request for the first page, limited only by the page size. */
  QueryRequest.Builder toRequest(KeyRange keys, Json json) {
    var request =
        QueryRequest.newBuilder()
            .setPrefix(keys.prefix)
            .setStartKey(keys.start)
            .setEndKey(keys.end)
            .setReverse(range.reverse)
            .setKeysOnly(range.keysOnly)
            .setConsistency(range.consistency.toProto())
            .addAllFilter(FieldTest.toProto(range.filter, json))
            .addAllFields(range.fields);

    membership.forEach(test -> request.addMembership(test.toProto(json)));
    if (orderBy != null) {
      request.setOrderBy(orderBy);
    }
    if (range.pageSize != 0) {
      request.setLimit(range.pageSize);
    }
    return request;
  }
}

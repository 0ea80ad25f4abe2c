package io.github.kvstore.client;

import io.github.kvstore.v1.QueryRequest;
import java.util.List;
import java.util.stream.Stream;

/** Immutable options for a query: those of a range, and an order. */
public final class QueryOptions {
  private static final QueryOptions DEFAULTS = of(RangeOptions.defaults());

  final RangeOptions range;
  private final QueryRequest template; // the ordering, collations and index

  private QueryOptions(RangeOptions range, QueryRequest template) {
    this.range = range;
    this.template = template;
  }

  static QueryOptions of(RangeOptions range) {
    return new QueryOptions(range, QueryRequest.getDefaultInstance());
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

  /** Returns the defaults with {@link #withSort} applied. */
  public static QueryOptions sort(String... fields) {
    return DEFAULTS.withSort(fields);
  }

  /** Adds tests that a document must pass. */
  public QueryOptions withFilter(FieldTest... tests) {
    return with(range.withFilter(tests));
  }

  /** Adds membership tests that a document must pass. */
  public QueryOptions withMembership(MembershipTest... tests) {
    return with(range.withMembership(tests));
  }

  /**
   * Orders the documents by the part at this JSON Pointer, and then by key.
   *
   * <p>Without a suitable index, the query fails with FAILED_PRECONDITION, and {@link
   * KvException#metadata} has the {@code command} that creates the index, or the name of the {@code
   * index} that is still building.
   */
  public QueryOptions withOrderBy(String pointer) {
    return with(template.toBuilder().setOrderBy(Checks.pointer(pointer)));
  }

  /**
   * Like {@link #withOrderBy}, which it excludes, but orders by up to four fields. Each is a JSON
   * Pointer or a result of {@link FieldExpressions#descending}. Ties are in key order, in the
   * direction of the last field.
   */
  public QueryOptions withSort(String... fields) {
    return with(template.toBuilder().clearSort().addAllSort(checked(fields)));
  }

  /** Adds JSON Pointers whose strings the tests and the ordering compare case-folded. */
  public QueryOptions withIgnoreCase(String... pointers) {
    return with(template.toBuilder().addAllIgnoreCase(checked(pointers)));
  }

  /**
   * Adds JSON Pointers whose RFC 3339 strings the ordering compares as instants, and that an index
   * on {@link FieldExpressions#time} serves. Tests compare two times as instants without this
   * option.
   */
  public QueryOptions withAsTime(String... pointers) {
    return with(template.toBuilder().addAllAsTime(checked(pointers)));
  }

  /**
   * Uses this index instead of the planner's choice. The query fails if the index cannot serve it.
   */
  public QueryOptions withIndex(String name) {
    return with(template.toBuilder().setIndex(IndexCalls.checkedName(name)));
  }

  /** Returns the documents in the opposite order. */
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
    return new QueryOptions(changed, template);
  }

  private QueryOptions with(QueryRequest.Builder changed) {
    return new QueryOptions(range, changed.build());
  }

  private static List<String> checked(String... pointers) {
    return Stream.of(pointers).map(Checks::pointer).toList();
  }

  /** Returns the request for the first page, limited only by the page size. */
  QueryRequest.Builder toRequest(KeyRange keys, Json json) {
    var request =
        template.toBuilder()
            .setPrefix(keys.prefix)
            .setStartKey(keys.start)
            .setEndKey(keys.end)
            .setReverse(range.reverse)
            .setKeysOnly(range.keysOnly)
            .setConsistency(range.consistency.toProto())
            .addAllFilter(FieldTest.toProto(range.filter, json))
            .addAllFields(range.fields);

    range.membership.forEach(test -> request.addMembership(test.toProto(json)));
    if (range.pageSize != 0) {
      request.setLimit(range.pageSize);
    }
    return request;
  }
}

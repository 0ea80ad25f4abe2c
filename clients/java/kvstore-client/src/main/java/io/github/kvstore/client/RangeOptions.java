package io.github.kvstore.client;

import io.github.kvstore.v1.RangeRequest;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/** Immutable options for reading a range. */
public final class RangeOptions {
  private static final RangeOptions DEFAULTS =
      new RangeOptions(
          0, 0, false, false, Consistency.LINEARIZABLE, List.of(), List.of(), List.of());

  final long limit; // 0 if unset
  final int pageSize; // 0 if unset
  final boolean reverse;
  final boolean keysOnly;
  final Consistency consistency;
  final List<FieldTest> filter;
  final List<MembershipTest> membership;
  final List<String> fields;

  private RangeOptions(
      long limit,
      int pageSize,
      boolean reverse,
      boolean keysOnly,
      Consistency consistency,
      List<FieldTest> filter,
      List<MembershipTest> membership,
      List<String> fields) {
    this.limit = limit;
    this.pageSize = pageSize;
    this.reverse = reverse;
    this.keysOnly = keysOnly;
    this.consistency = consistency;
    this.filter = filter;
    this.membership = membership;
    this.fields = fields;
  }

  /** Returns the default options. */
  public static RangeOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withLimit} applied. */
  public static RangeOptions limit(long limit) {
    return DEFAULTS.withLimit(limit);
  }

  /** Returns the defaults with {@link #withFilter} applied. */
  public static RangeOptions filter(FieldTest... tests) {
    return DEFAULTS.withFilter(tests);
  }

  /** Returns at most this many items in total. */
  public RangeOptions withLimit(long limit) {
    return new RangeOptions(
        Checks.limit("the limit", limit),
        pageSize,
        reverse,
        keysOnly,
        consistency,
        filter,
        membership,
        fields);
  }

  /** Fetches at most this many items per call. By default, the server chooses. */
  public RangeOptions withPageSize(int pageSize) {
    return new RangeOptions(
        limit,
        (int) Checks.limit("the page size", pageSize),
        reverse,
        keysOnly,
        consistency,
        filter,
        membership,
        fields);
  }

  /** Returns keys in descending order. */
  public RangeOptions withReverse() {
    return new RangeOptions(
        limit, pageSize, true, keysOnly, consistency, filter, membership, fields);
  }

  /** Omits the values. */
  public RangeOptions withKeysOnly() {
    return new RangeOptions(
        limit, pageSize, reverse, true, consistency, filter, membership, fields);
  }

  /** Sets the consistency level. The default is linearizable. */
  public RangeOptions withConsistency(Consistency consistency) {
    return new RangeOptions(
        limit,
        pageSize,
        reverse,
        keysOnly,
        Objects.requireNonNull(consistency, "consistency"),
        filter,
        membership,
        fields);
  }

  /** Adds tests that a document must pass. */
  public RangeOptions withFilter(FieldTest... tests) {
    return new RangeOptions(
        limit,
        pageSize,
        reverse,
        keysOnly,
        consistency,
        Stream.concat(filter.stream(), Stream.of(tests)).toList(),
        membership,
        fields);
  }

  /** Adds membership tests that a document must pass. They do not apply to folder listings. */
  public RangeOptions withMembership(MembershipTest... tests) {
    List<MembershipTest> all = Stream.concat(membership.stream(), Stream.of(tests)).toList();
    return new RangeOptions(limit, pageSize, reverse, keysOnly, consistency, filter, all, fields);
  }

  /** Replaces each value with an object that maps these JSON Pointers to their parts. */
  public RangeOptions withFields(String... pointers) {
    return new RangeOptions(
        limit,
        pageSize,
        reverse,
        keysOnly,
        consistency,
        filter,
        membership,
        Stream.concat(fields.stream(), Stream.of(pointers).map(Checks::pointer)).toList());
  }

  /** Returns the request for the first page, without a limit. */
  RangeRequest.Builder toRequest(KeyRange range, Json json) {
    return RangeRequest.newBuilder()
        .setPrefix(range.prefix)
        .setStartKey(range.start)
        .setEndKey(range.end)
        .setReverse(reverse)
        .setKeysOnly(keysOnly)
        .setConsistency(consistency.toProto())
        .addAllFilter(FieldTest.toProto(filter, json))
        .addAllFields(fields);
  }
}

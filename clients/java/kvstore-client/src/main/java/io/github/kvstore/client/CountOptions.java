package io.github.kvstore.client;

/** Immutable options for a count. */
public final class CountOptions {
  private static final CountOptions DEFAULTS = new CountOptions(RangeOptions.defaults());

  final RangeOptions selection;

  private CountOptions(RangeOptions selection) {
    this.selection = selection;
  }

  /** Returns the default options. */
  public static CountOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withFilter} applied. */
  public static CountOptions filter(FieldTest... tests) {
    return DEFAULTS.withFilter(tests);
  }

  /** Sets the consistency level. The default is linearizable. */
  public CountOptions withConsistency(Consistency consistency) {
    return new CountOptions(selection.withConsistency(consistency));
  }

  /** Adds tests that a document must pass. */
  public CountOptions withFilter(FieldTest... tests) {
    return new CountOptions(selection.withFilter(tests));
  }

  /** Adds membership tests that a document must pass. */
  public CountOptions withMembership(MembershipTest... tests) {
    return new CountOptions(selection.withMembership(tests));
  }
}

package io.github.kvstore.client;

import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/** Immutable options for a count. */
public final class CountOptions {
  private static final CountOptions DEFAULTS =
      new CountOptions(Consistency.LINEARIZABLE, List.of());

  final Consistency consistency;
  final List<FieldTest> filter;

  private CountOptions(Consistency consistency, List<FieldTest> filter) {
    this.consistency = consistency;
    this.filter = filter;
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
    return new CountOptions(Objects.requireNonNull(consistency, "consistency"), filter);
  }

  /** Adds tests that a document must pass. */
  public CountOptions withFilter(FieldTest... tests) {
    return new CountOptions(consistency, Stream.concat(filter.stream(), Stream.of(tests)).toList());
  }
}

package io.github.kvstore.client;

import java.util.Objects;

/** Immutable options for a get. */
public final class GetOptions {
  private static final GetOptions DEFAULTS = new GetOptions(Consistency.LINEARIZABLE, null);

  final Consistency consistency;
  final String pointer; // null if unset

  private GetOptions(Consistency consistency, String pointer) {
    this.consistency = consistency;
    this.pointer = pointer;
  }

  /** Returns the default options. */
  public static GetOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withConsistency} applied. */
  public static GetOptions consistency(Consistency consistency) {
    return DEFAULTS.withConsistency(consistency);
  }

  /** Returns the defaults with {@link #withPointer} applied. */
  public static GetOptions pointer(String pointer) {
    return DEFAULTS.withPointer(pointer);
  }

  /** Sets the consistency level. The default is linearizable. */
  public GetOptions withConsistency(Consistency consistency) {
    return new GetOptions(Objects.requireNonNull(consistency, "consistency"), pointer);
  }

  /** Selects the part of the document at a JSON Pointer, such as {@code /address/zip}. */
  public GetOptions withPointer(String pointer) {
    return new GetOptions(consistency, Checks.pointer(pointer));
  }
}

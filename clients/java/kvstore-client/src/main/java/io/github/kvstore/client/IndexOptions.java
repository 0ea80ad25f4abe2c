package io.github.kvstore.client;

import io.github.kvstore.v1.CreateIndexRequest;

/** The immutable definition of a secondary index, and whether to wait for its build. */
public final class IndexOptions {
  final CreateIndexRequest definition; // has no name
  final boolean waits;

  private IndexOptions(CreateIndexRequest.Builder definition, boolean waits) {
    this.definition = definition.build();
    this.waits = waits;
  }

  /**
   * Defines an index of one to four fields, over the keys with a prefix. A field is a JSON Pointer
   * or a result of {@link FieldExpressions}.
   */
  public static IndexOptions of(String prefix, String... fields) {
    var definition =
        CreateIndexRequest.newBuilder().setPrefix(Checks.text("INVALID_KEY", "the prefix", prefix));
    for (String field : fields) {
      definition.addFields(Checks.pointer(field));
    }
    return new IndexOptions(definition, true);
  }

  /**
   * Like {@link #of}, over the keys that start with a pattern, in which a segment {@code *} stands
   * for any one segment. The index serves ranges within one matching prefix. Excludes {@link
   * #withSegments}.
   */
  public static IndexOptions ofPattern(String pattern, String... fields) {
    Checks.pattern(pattern);
    return new IndexOptions(of("", fields).definition.toBuilder().setPattern(pattern), true);
  }

  /**
   * Partitions the index by this many leading key segments. The index then serves only ranges
   * within one partition.
   */
  public IndexOptions withSegments(int segments) {
    if (segments < 0) {
      throw Errors.invalid(
          "INVALID_OPTION", "the number of segments is " + segments + "; it must be at least 0");
    }
    return new IndexOptions(definition.toBuilder().setSegments(segments), waits);
  }

  /** Sets the character that ends a segment, a slash by default. Needs segments or a pattern. */
  public IndexOptions withDelimiter(String delimiter) {
    String checked = Checks.text("INVALID_REQUEST", "the delimiter", delimiter);
    return new IndexOptions(definition.toBuilder().setDelimiter(checked), waits);
  }

  /** Returns while the index is still building. */
  public IndexOptions withoutWait() {
    return new IndexOptions(definition.toBuilder(), false);
  }
}

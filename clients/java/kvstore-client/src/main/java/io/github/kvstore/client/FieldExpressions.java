package io.github.kvstore.client;

/** Builds the fields of {@link IndexOptions#of} and {@link QueryOptions#withSort}. */
public final class FieldExpressions {
  private FieldExpressions() {}

  /**
   * Orders a field from its greatest value to its least. The field is a JSON Pointer or, in an
   * index, a result of {@link #nocase} or {@link #time}.
   */
  public static String descending(String field) {
    return "-" + Checks.pointer(field);
  }

  /**
   * Indexes case-folded strings, for {@link QueryOptions#withIgnoreCase}. The field is a JSON
   * Pointer or a result of {@link #each}.
   */
  public static String nocase(String field) {
    return "nocase(" + Checks.pointer(field) + ")";
  }

  /**
   * Indexes RFC 3339 strings as instants, for {@link QueryOptions#withAsTime}. The field is a JSON
   * Pointer or a result of {@link #each}.
   */
  public static String time(String field) {
    return "time(" + Checks.pointer(field) + ")";
  }

  /**
   * Indexes each element of the array at a JSON Pointer, for {@link MembershipTest#contains}. An
   * index can have one such field, which cannot be descending.
   */
  public static String each(String pointer) {
    return "each(" + Checks.pointer(pointer) + ")";
  }
}

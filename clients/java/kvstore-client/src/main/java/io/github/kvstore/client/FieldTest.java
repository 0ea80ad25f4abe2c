package io.github.kvstore.client;

import java.util.List;
import java.util.function.BiConsumer;

/**
 * A test of the part of a document at a JSON Pointer, for filters and transaction conditions. Only
 * two numbers or two strings have an order, and two RFC 3339 times, such as an {@code Instant} and
 * an {@code OffsetDateTime}, compare as instants. A missing part fails every test except {@link
 * #absent}.
 */
public final class FieldTest {
  private final String pointer;
  private final BiConsumer<io.github.kvstore.v1.FieldTest.Builder, Json> comparison;

  private FieldTest(
      String pointer, BiConsumer<io.github.kvstore.v1.FieldTest.Builder, Json> comparison) {
    this.pointer = Checks.pointer(pointer);
    this.comparison = comparison;
  }

  /** The part exists. */
  public static FieldTest exists(String pointer) {
    return new FieldTest(pointer, (test, json) -> test.setExists(true));
  }

  /** The part does not exist. */
  public static FieldTest absent(String pointer) {
    return new FieldTest(pointer, (test, json) -> test.setExists(false));
  }

  /** The part equals the value. */
  public static FieldTest equal(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setEqual(json.encode(value)));
  }

  /** The part exists and differs from the value. */
  public static FieldTest notEqual(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setNotEqual(json.encode(value)));
  }

  /** The part is less than the value. */
  public static FieldTest less(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setLess(json.encode(value)));
  }

  /** The part is at most the value. */
  public static FieldTest lessOrEqual(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setLessOrEqual(json.encode(value)));
  }

  /** The part is greater than the value. */
  public static FieldTest greater(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setGreater(json.encode(value)));
  }

  /** The part is at least the value. */
  public static FieldTest greaterOrEqual(String pointer, Object value) {
    return new FieldTest(pointer, (test, json) -> test.setGreaterOrEqual(json.encode(value)));
  }

  io.github.kvstore.v1.FieldTest toProto(Json json) {
    var test = io.github.kvstore.v1.FieldTest.newBuilder().setPointer(pointer);
    comparison.accept(test, json);
    return test.build();
  }

  static List<io.github.kvstore.v1.FieldTest> toProto(List<FieldTest> tests, Json json) {
    return tests.stream().map(test -> test.toProto(json)).toList();
  }
}

package io.github.kvstore.client;

import java.util.ArrayList;
import java.util.Collection;
import java.util.function.BiConsumer;

/**
 * A test for membership in an array, for the {@code withMembership} options. A missing part and a
 * raw value fail every test.
 */
public final class MembershipTest {
  private final String pointer;
  private final BiConsumer<io.github.kvstore.v1.MembershipTest.Builder, Json> operand;

  private MembershipTest(
      String pointer, BiConsumer<io.github.kvstore.v1.MembershipTest.Builder, Json> operand) {
    this.pointer = Checks.pointer(pointer);
    this.operand = operand;
  }

  /** The part is an array with an element that equals the value. */
  public static MembershipTest contains(String pointer, Object value) {
    return new MembershipTest(pointer, (test, json) -> test.setContains(json.encode(value)));
  }

  /** The part equals one of the values. */
  public static MembershipTest oneOf(String pointer, Collection<?> values) {
    var copy = new ArrayList<Object>(values);
    return new MembershipTest(pointer, (test, json) -> test.setOneOf(encodeArray(copy, json)));
  }

  /** Like {@link #oneOf}, but takes an encoded JSON array. */
  public static MembershipTest oneOfText(String pointer, String array) {
    return new MembershipTest(
        pointer, (test, json) -> test.setOneOf(json.encode(new JsonText(array))));
  }

  /** The part is an array with an element that equals one of the values. */
  public static MembershipTest containsAny(String pointer, Collection<?> values) {
    var copy = new ArrayList<Object>(values);
    return new MembershipTest(
        pointer, (test, json) -> test.setContainsAny(encodeArray(copy, json)));
  }

  /** Like {@link #containsAny}, but takes an encoded JSON array. */
  public static MembershipTest containsAnyText(String pointer, String array) {
    return new MembershipTest(
        pointer, (test, json) -> test.setContainsAny(json.encode(new JsonText(array))));
  }

  /** Encodes each value separately, so that a value may be a {@link JsonText}. */
  private static String encodeArray(Collection<?> values, Json json) {
    return "[" + String.join(",", values.stream().map(json::encode).toList()) + "]";
  }

  io.github.kvstore.v1.MembershipTest toProto(Json json) {
    var test = io.github.kvstore.v1.MembershipTest.newBuilder().setPointer(pointer);
    operand.accept(test, json);
    return test.build();
  }
}

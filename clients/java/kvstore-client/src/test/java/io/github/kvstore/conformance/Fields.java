package io.github.kvstore.conformance;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BiFunction;
import java.util.function.Function;

/** A JSON object whose fields must all be consumed, so that an unknown field fails the case. */
final class Fields {
  private final ObjectNode remaining;

  private Fields(JsonNode object) {
    remaining = object.deepCopy();
  }

  /** Applies {@code reader}, and fails if it leaves a field unread, even if the reader throws. */
  static <T> T read(JsonNode object, Function<Fields, T> reader) {
    var fields = new Fields(object);
    T result;
    try {
      result = reader.apply(fields);
    } catch (RuntimeException e) {
      fields.requireEmpty(e);
      throw e;
    }
    fields.requireEmpty(null);
    return result;
  }

  private void requireEmpty(Throwable cause) {
    if (!remaining.isEmpty()) {
      throw new AssertionError("unknown or unread fields %.300s".formatted(remaining), cause);
    }
  }

  boolean has(String name) {
    return remaining.has(name);
  }

  JsonNode take(String name) {
    if (!has(name)) {
      throw new AssertionError("missing field " + name);
    }
    return remaining.remove(name);
  }

  String text(String name) {
    return take(name).textValue();
  }

  long number(String name) {
    return take(name).longValue();
  }

  boolean flag(String name) {
    return has(name) && take(name).booleanValue();
  }

  /** Returns the converted elements of an array, or an empty list if the field is absent. */
  <T> List<T> list(String name, Function<JsonNode, T> convert) {
    List<T> elements = new ArrayList<>();
    if (has(name)) {
      take(name).forEach(element -> elements.add(convert.apply(element)));
    }
    return elements;
  }

  /** Returns {@code options} with the field applied, or unchanged if the field is absent. */
  <O, V> O apply(
      O options, String name, Function<JsonNode, V> convert, BiFunction<O, V, O> setter) {
    return has(name) ? setter.apply(options, convert.apply(take(name))) : options;
  }
}

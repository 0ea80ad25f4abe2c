package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonGenerator;
import java.io.IOException;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Writes one value as JSON, field by field and with every object's class.
 *
 * <p>Nulls, strings, booleans and integers are plain JSON. Any other value is an array of its type
 * and its parts, such as {@code ["shop.User(age,name)", 36, "Ada"]}. Types and arrays are each
 * numbered in order of appearance: a repeated type is its number, and a repeated object is {@code
 * {"ref": number}}. {@link ValueReader} decides which classes are allowed.
 */
final class ValueWriter {
  private static final int MAX_REPORTED_DEPTH = 8;

  private final JsonGenerator out;
  private final WorkLimit limit = new WorkLimit();
  private final Map<String, Integer> types = new HashMap<>();
  private final IdentityHashMap<Object, Integer> ids = new IdentityHashMap<>();
  private int nextId;

  ValueWriter(JsonGenerator out) {
    this.out = out;
  }

  void write(Object value, int depth) throws IOException {
    limit.step(depth);

    if (value == null) {
      out.writeNull();
    } else if (value instanceof String text) {
      out.writeString(text);
    } else if (value instanceof Boolean flag) {
      out.writeBoolean(flag);
    } else if (value instanceof Integer number) {
      out.writeNumber(number);
    } else if (ids.containsKey(value)) {
      out.writeStartObject();
      out.writeNumberField("ref", ids.get(value));
      out.writeEndObject();
    } else {
      int id = nextId++;
      out.writeStartArray();
      writeTyped(value, id, depth + 1);
      out.writeEndArray();
      ids.put(value, id);
    }
  }

  private void writeTyped(Object value, int id, int depth) throws IOException {
    Class<?> type = value.getClass();
    ValueAdapters.Adapter adapter = ValueAdapters.find(type);

    if (adapter != null) {
      writeType(type.getName());
      writeAll(adapter.split().apply(value), depth);
    } else if (value instanceof Enum<?> constant) {
      writeType(constant.getDeclaringClass().getName());
      out.writeString(constant.name());
    } else if (type.isArray()) {
      writeType(type.getName());
      for (int i = 0; i < Array.getLength(value); i++) {
        write(Array.get(value, i), depth);
      }
    } else {
      writeObject(value, id, depth);
    }
  }

  private void writeObject(Object value, int id, int depth) throws IOException {
    HibernateValues.rejectLazy(value);
    ObjectLayout layout = ObjectLayout.of(value.getClass());
    Assert.isTrue(
        !layout.opaque(),
        () -> "the state of " + value.getClass().getName() + " is not accessible");

    // Records and collections are built from their parts, so a cycle cannot refer back to them.
    // They are written again until the cycle reaches an ordinary object.
    if (!value.getClass().isRecord()) {
      ids.put(value, id);
    }

    writeType(layout.signature());
    for (Field field : layout.fields()) {
      try {
        Object part = ReflectionUtils.getField(field, value);
        write(
            part != null && ValueAdapters.isLocation(field.getType()) ? part.toString() : part,
            depth);
      } catch (IllegalArgumentException e) {
        throw depth > MAX_REPORTED_DEPTH
            ? e
            : new IllegalArgumentException("field " + field.getName() + ": " + e.getMessage(), e);
      }
    }
    if (layout.container()) {
      writeAll(ValueAdapters.contents(value), depth);
    }
  }

  private void writeAll(List<?> parts, int depth) throws IOException {
    for (Object part : parts) {
      write(part, depth);
    }
  }

  private void writeType(String name) throws IOException {
    Integer number = types.putIfAbsent(name, types.size());
    if (number == null) {
      out.writeString(name);
    } else {
      out.writeNumber(number);
    }
  }
}

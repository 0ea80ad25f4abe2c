package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.springframework.objenesis.Objenesis;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Reads one value that {@link ValueWriter} wrote.
 *
 * <p>The data can name only classes that have an adapter, that are trusted, or that an allowed
 * class declares for a field. Setters and {@code readObject} methods never run.
 */
final class ValueReader {
  private static final Objenesis OBJENESIS = new SpringObjenesis();

  private final JsonParser in;
  private final TrustedClasses trusted;
  private final ClassLoader loader;
  private final WorkLimit limit = new WorkLimit();
  private final Set<Class<?>> declared = new HashSet<>();
  private final List<Class<?>> types = new ArrayList<>();
  private final List<Target> targets = new ArrayList<>();

  /** An object that can be referred to, and the number of steps that it took to read. */
  private record Target(Object value, long steps) {}

  ValueReader(JsonParser in, TrustedClasses trusted, ClassLoader loader) {
    this.in = in;
    this.trusted = trusted;
    this.loader = loader;
  }

  /** Reads the value that starts at the parser's current token. */
  Object read(int depth) throws IOException, ReflectiveOperationException {
    limit.step(depth);

    return switch (in.currentToken()) {
      case VALUE_NULL -> null;
      case VALUE_STRING -> in.getText();
      case VALUE_TRUE, VALUE_FALSE -> in.getBooleanValue();
      case VALUE_NUMBER_INT -> in.getIntValue();
      case START_OBJECT -> readReference();
      case START_ARRAY -> readTyped(depth + 1);
      default -> throw new IllegalArgumentException("expected a value, found " + in.currentToken());
    };
  }

  private Object readReference() throws IOException {
    Assert.isTrue("ref".equals(in.nextFieldName()), "expected a reference");
    Target target = targets.get(in.nextIntValue(-1));
    Assert.isTrue(target != null && in.nextToken() == JsonToken.END_OBJECT, "invalid reference");

    // Count the target again, because hashing nested, shared collections takes exponential time.
    limit.add(target.steps());
    return target.value();
  }

  private Object readTyped(int depth) throws IOException, ReflectiveOperationException {
    int id = targets.size();
    targets.add(null);
    long start = limit.steps();
    Class<?> type = readType();

    Object value =
        hasFields(type) && !type.isRecord()
            ? readObject(type, id, depth)
            : build(type, readParts(depth));
    targets.set(id, new Target(value, limit.steps() - start));
    return value;
  }

  private Class<?> readType() throws IOException, ClassNotFoundException {
    if (in.nextToken() == JsonToken.VALUE_NUMBER_INT) {
      return types.get(in.getIntValue());
    }

    String signature = in.getText();
    Class<?> type = Class.forName(signature.split("\\(", 2)[0], false, loader);
    // Creating an array runs no code, and each element is checked on its own.
    boolean builtIn =
        type.isArray()
            || ValueAdapters.find(type) != null
            || (type.isEnum() && type.getName().startsWith("java."));
    if (!builtIn && !declared.contains(type)) {
      trusted.check(type);
    }

    if (hasFields(type)) {
      ObjectLayout layout = ObjectLayout.of(type);
      Assert.isTrue(
          !layout.opaque(), () -> "the state of " + type.getName() + " is not accessible");
      Assert.isTrue(
          layout.signature().equals(signature),
          () -> "the fields of " + type.getName() + " have changed");
      declared.addAll(layout.declaredTypes());
    }

    types.add(type);
    return type;
  }

  private Object readObject(Class<?> type, int id, int depth)
      throws IOException, ReflectiveOperationException {
    ObjectLayout layout = ObjectLayout.of(type);
    Object value =
        layout.container()
            ? ReflectionUtils.accessibleConstructor(type).newInstance()
            : OBJENESIS.newInstance(type);
    targets.set(id, new Target(value, 0));

    for (Field field : layout.fields()) {
      in.nextToken();
      field.set(value, ValueAdapters.fieldValue(field.getType(), read(depth)));
    }

    List<Object> contents = readParts(depth);
    Assert.isTrue(layout.container() || contents.isEmpty(), "an object has too many fields");
    return layout.container() ? ValueAdapters.fill(value, contents) : value;
  }

  private List<Object> readParts(int depth) throws IOException, ReflectiveOperationException {
    List<Object> parts = new ArrayList<>();
    while (in.nextToken() != JsonToken.END_ARRAY) {
      parts.add(read(depth));
    }
    return parts;
  }

  @SuppressWarnings({"unchecked", "rawtypes"})
  private static Object build(Class<?> type, List<Object> parts)
      throws IOException, ReflectiveOperationException {
    ValueAdapters.Adapter adapter = ValueAdapters.find(type);
    if (adapter != null) {
      return adapter.build().apply(parts);
    }

    if (type.isEnum()) {
      return Enum.valueOf((Class) type, (String) parts.get(0));
    }

    if (type.isArray()) {
      Object array = Array.newInstance(type.getComponentType(), parts.size());
      for (int i = 0; i < parts.size(); i++) {
        Array.set(array, i, parts.get(i));
      }
      return array;
    }

    Class<?>[] components =
        ObjectLayout.of(type).fields().stream().map(Field::getType).toArray(Class<?>[]::new);
    for (int i = 0; i < components.length; i++) {
      parts.set(i, ValueAdapters.fieldValue(components[i], parts.get(i)));
    }
    return ReflectionUtils.accessibleConstructor(type, components).newInstance(parts.toArray());
  }

  private static boolean hasFields(Class<?> type) {
    return !type.isArray() && !type.isEnum() && ValueAdapters.find(type) == null;
  }
}

package io.github.kvstore.client;

import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.stream.BaseStream;

/** Rejects objects whose content Jackson's bean mapping would drop, for both Jackson versions. */
final class HiddenState {
  private HiddenState() {}

  /** Returns whether a value is a JDK wrapper whose getters show only its status. */
  static boolean isWrapper(Object value) {
    return (value instanceof Future || value instanceof BaseStream || value instanceof Optional)
        && value.getClass().getName().startsWith("java.");
  }

  static IllegalArgumentException wrapperError(Object value) {
    return new IllegalArgumentException(
        "a "
            + value.getClass().getName()
            + " would be stored without its content;"
            + " pass the content, for example from join() or toList()");
  }

  /** Checks that an object without JSON properties has nothing to lose. */
  static void requireNone(Object value) {
    Class<?> type = value.getClass();
    if (type.isSynthetic()) {
      throw new IllegalArgumentException("a lambda would be stored as {}; pass its result");
    }

    // A Hibernate proxy exposes its interceptor as a property, next to all of the entity's data.
    if (type.getName().startsWith("org.hibernate.proxy.")) {
      return;
    }

    List<Field> fields = stateFields(type);
    if (!fields.isEmpty() && !matchesNewInstance(value, fields)) {
      throw new IllegalArgumentException(
          "a "
              + type.getName()
              + " would be stored without its fields "
              + fields.stream().map(Field::getName).toList()
              + "; add getters or @JsonProperty, or mark the fields with @JsonIgnore");
    }
  }

  private static List<Field> stateFields(Class<?> type) {
    List<Field> fields = new ArrayList<>();
    for (Class<?> owner = type; owner != null; owner = owner.getSuperclass()) {
      for (Field field : owner.getDeclaredFields()) {
        int modifiers = field.getModifiers();
        if (!Modifier.isStatic(modifiers)
            && !Modifier.isTransient(modifiers)
            && !field.isSynthetic()) {
          fields.add(field);
        }
      }
    }

    return fields;
  }

  /** Decoding calls the default constructor, which restores constants and initial values. */
  private static boolean matchesNewInstance(Object value, List<Field> fields) {
    if (value.getClass().isAnonymousClass()) {
      return false;
    }

    try {
      Constructor<?> constructor = value.getClass().getDeclaredConstructor();
      if (!constructor.trySetAccessible() || !fields.stream().allMatch(Field::trySetAccessible)) {
        return false;
      }

      Object restored = constructor.newInstance();
      for (Field field : fields) {
        if (!Objects.deepEquals(field.get(value), field.get(restored))) {
          return false;
        }
      }
      return true;
    } catch (ReflectiveOperationException e) {
      return false;
    }
  }
}

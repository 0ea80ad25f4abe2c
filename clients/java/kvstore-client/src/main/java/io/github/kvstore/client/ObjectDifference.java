package io.github.kvstore.client;

import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.IntStream;

/** Compares two object graphs field by field, for strict reads and writes. */
final class ObjectDifference {
  /** Bounds the recursion, because back references can make both graphs cyclic. */
  private static final int DEPTH_MAX = 256;

  private final List<Object> ancestors = new ArrayList<>();

  private ObjectDifference() {}

  /** Returns the path of a difference, such as {@code .items[2]}, or null if there is none. */
  static String find(Object a, Object b) {
    return new ObjectDifference().compare(a, b);
  }

  @SuppressWarnings("ReferenceEquality") // A cycle returns to the same instance.
  private String compare(Object a, Object b) {
    if (a == null || b == null || a == b) {
      return a == b ? null : "";
    }
    if (ancestors.stream().anyMatch(ancestor -> ancestor == a)) {
      return null;
    }
    if (ancestors.size() == DEPTH_MAX) {
      return "";
    }

    ancestors.add(a);
    String path = compareContents(a, b);
    ancestors.removeLast();
    return path;
  }

  private String compareContents(Object a, Object b) {
    if (a instanceof Map<?, ?> left && b instanceof Map<?, ?> right) {
      return compareMaps(left, right);
    }
    if (a instanceof Set<?> left && b instanceof Set<?> right) {
      return left.size() == right.size() && left.stream().allMatch(it -> contains(right, it))
          ? null
          : "";
    }
    if (a instanceof Collection<?> left && b instanceof Collection<?> right) {
      return compareInOrder(left, right);
    }
    if (a.getClass() != b.getClass()) {
      return "";
    }

    if (a instanceof Optional<?> left) {
      return compare(left.orElse(null), ((Optional<?>) b).orElse(null));
    }
    if (a.getClass().isArray()) {
      return compareInOrder(elementsOf(a), elementsOf(b));
    }
    return compareFields(a, b);
  }

  private boolean contains(Set<?> set, Object element) {
    return set.contains(element) || set.stream().anyMatch(it -> compare(element, it) == null);
  }

  private String compareMaps(Map<?, ?> a, Map<?, ?> b) {
    for (Map.Entry<?, ?> member : a.entrySet()) {
      Object key = member.getKey();
      String path = b.containsKey(key) ? compare(member.getValue(), b.get(key)) : "";
      if (path != null) {
        return "[" + key + "]" + path;
      }
    }
    return a.size() == b.size() ? null : "";
  }

  private String compareInOrder(Collection<?> a, Collection<?> b) {
    if (a.size() != b.size()) {
      return "";
    }

    Iterator<?> others = b.iterator();
    int index = 0;
    for (Object element : a) {
      String path = compare(element, others.next());
      if (path != null) {
        return "[" + index + "]" + path;
      }
      index++;
    }
    return null;
  }

  private static List<Object> elementsOf(Object array) {
    return IntStream.range(0, Array.getLength(array)).mapToObj(it -> Array.get(array, it)).toList();
  }

  private String compareFields(Object a, Object b) {
    // The JDK's own fields are inaccessible, and may be caches.
    if (a.getClass().getName().startsWith("java.") || a instanceof Enum<?>) {
      return isEqual(a, b) ? null : "";
    }

    for (Class<?> type = a.getClass(); type != null; type = type.getSuperclass()) {
      for (Field field : type.getDeclaredFields()) {
        int modifiers = field.getModifiers();
        if (Modifier.isStatic(modifiers)
            || Modifier.isTransient(modifiers)
            || field.isSynthetic()) {
          continue;
        }
        if (!field.trySetAccessible()) {
          return isEqual(a, b) ? null : "";
        }

        String path = compare(read(field, a), read(field, b));
        if (path != null) {
          return "." + field.getName() + path;
        }
      }
    }
    return null;
  }

  /** Ignores a decimal's scale and a time's zone, which Jackson normalizes. */
  private static boolean isEqual(Object a, Object b) {
    if (a instanceof BigDecimal decimal) {
      return decimal.compareTo((BigDecimal) b) == 0;
    }
    if (a instanceof OffsetDateTime time) {
      return time.isEqual((OffsetDateTime) b);
    }
    return a instanceof ZonedDateTime time ? time.isEqual((ZonedDateTime) b) : Objects.equals(a, b);
  }

  private static Object read(Field field, Object object) {
    try {
      return field.get(object);
    } catch (IllegalAccessException e) {
      throw new IllegalStateException("the field was made accessible", e);
    }
  }
}

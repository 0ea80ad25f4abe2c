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
import java.util.function.Function;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Compares two object graphs field by field, without needing {@code equals} methods. */
final class ObjectDifference {
  /** Bounds the recursion, because back references can make both graphs cyclic. */
  private static final int DEPTH_MAX = 256;

  private static final ClassValue<Boolean> OPAQUE =
      new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
          boolean isData =
              type.isArray()
                  || Collection.class.isAssignableFrom(type)
                  || comparesAsText(type)
                  || Stream.of(type.getMethods())
                      .anyMatch(it ->
                          it.getName().equals("equals") && it.getDeclaringClass() != Object.class);
          return type.isSynthetic() || (isFromJdk(type) && !isData);
        }
      };

  private final List<Object> ancestors = new ArrayList<>();
  private final Function<Class<?>, List<Field>> fieldsOf;
  private final boolean onlyLoss;

  private ObjectDifference(Function<Class<?>, List<Field>> fieldsOf, boolean onlyLoss) {
    this.fieldsOf = fieldsOf;
    this.onlyLoss = onlyLoss;
  }

  /** Returns the path of a difference, such as {@code .items[2]}, or null if there is none. */
  static String find(Object a, Object b) {
    return new ObjectDifference(ObjectDifference::stateFields, false).compare(a, b);
  }

  /**
   * Like {@link #find}, for a value and its decoded copy. It compares only the given fields, and
   * ignores differences that lose no data, such as null for an empty list, or a map for an object
   * in a field of the type {@code Object}.
   */
  static String findLoss(Object value, Object copy, Function<Class<?>, List<Field>> fieldsOf) {
    return new ObjectDifference(fieldsOf, true).compare(value, copy);
  }

  /** Returns the instance fields of a class and its superclasses, without generated ones. */
  static List<Field> stateFields(Class<?> type) {
    return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass)
        .flatMap(owner -> Stream.of(owner.getDeclaredFields()))
        .filter(field ->
            (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0
                && !field.isSynthetic()
                && !field.getName().contains("$"))
        .toList();
  }

  static boolean isFromJdk(Class<?> type) {
    ClassLoader loader = type.getClassLoader();
    return loader == null || loader.equals(ClassLoader.getPlatformClassLoader());
  }

  /** Returns whether a value holds no data, like a mutex, an executor or a callback. */
  static boolean isOpaque(Object value) {
    return value != null && OPAQUE.get(value.getClass());
  }

  /** Returns whether a value is one that Jackson can be told to omit. */
  static boolean isBlank(Object value) {
    return isEmpty(value)
        || Boolean.FALSE.equals(value)
        || (value instanceof Number number && number.doubleValue() == 0);
  }

  private static boolean isEmpty(Object value) {
    return switch (value) {
      case null -> true;
      case Collection<?> collection -> collection.isEmpty();
      case Map<?, ?> map -> map.isEmpty();
      case Optional<?> optional -> optional.isEmpty();
      case String text -> text.isEmpty();
      default -> value.getClass().isArray() && Array.getLength(value) == 0;
    };
  }

  @SuppressWarnings("ReferenceEquality") // A cycle returns to the same instance.
  private String compare(Object a, Object b) {
    if (a == b || isOpaque(a) || (onlyLoss && isEmpty(a) && isEmpty(b))) {
      return null;
    }
    if (a == null || b == null) {
      return "";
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
      return onlyLoss ? compareAcrossClasses(a, b) : "";
    }

    if (a instanceof Optional<?> left) {
      return compare(left.orElse(null), ((Optional<?>) b).orElse(null));
    }
    if (a.getClass().isArray()) {
      return compareInOrder(elementsOf(a), elementsOf(b));
    }
    return compareFields(a, b);
  }

  private String compareAcrossClasses(Object value, Object copy) {
    if (copy instanceof Map
        || copy instanceof Collection
        || copy instanceof String
        || copy instanceof Number) {
      return null; // The declared type leaves the class open.
    }

    boolean addsNoFields =
        copy.getClass().isInstance(value)
            && fieldsOf.apply(value.getClass()).size() <= fieldsOf.apply(copy.getClass()).size();
    return addsNoFields ? compareFields(value, copy) : "";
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
    if (isFromJdk(b.getClass()) || a instanceof Enum<?>) {
      return isEqual(a, b) ? null : "";
    }

    for (Field field : fieldsOf.apply(b.getClass())) {
      if (!field.trySetAccessible()) {
        return isEqual(a, b) ? null : "";
      }

      String path = compare(read(field, a), read(field, b));
      if (path != null) {
        return "." + field.getName() + path;
      }
    }
    return null;
  }

  /** Returns whether a JDK class has a value but no {@code equals} method. */
  private static boolean comparesAsText(Class<?> type) {
    return CharSequence.class.isAssignableFrom(type)
        || type.getPackageName().equals("java.util.concurrent.atomic");
  }

  /** Ignores a decimal's scale and a time's zone, which Jackson normalizes. */
  private static boolean isEqual(Object a, Object b) {
    if (a instanceof BigDecimal decimal) {
      return decimal.compareTo((BigDecimal) b) == 0;
    }
    if (comparesAsText(a.getClass())) {
      return a.toString().equals(b.toString());
    }
    if (a instanceof OffsetDateTime time) {
      return time.isEqual((OffsetDateTime) b);
    }
    return a instanceof ZonedDateTime time ? time.isEqual((ZonedDateTime) b) : Objects.equals(a, b);
  }

  static Object read(Field field, Object object) {
    try {
      return field.get(object);
    } catch (IllegalAccessException e) {
      throw new IllegalStateException("the field was made accessible", e);
    }
  }
}

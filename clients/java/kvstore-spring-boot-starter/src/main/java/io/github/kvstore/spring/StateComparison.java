package io.github.kvstore.spring;

import java.io.Serializable;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.net.URL;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.UUID;
import java.util.stream.Stream;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Compares a value with its deserialized copy by class and state. An application's {@code equals}
 * cannot decide this, because it may be missing or compare only an id.
 */
@SuppressWarnings("ReferenceEquality") // Cycles and constants are recognized by identity.
final class StateComparison {
  private final WorkLimit limit = new WorkLimit();

  /** The pairs that are equal or still being compared, which ends cycles. */
  private final Set<Pair> assumed = new HashSet<>();

  /** The same pairs in order, so that a mismatch can retract what was assumed below it. */
  private final List<Pair> trail = new ArrayList<>();

  /** The number of enum constants and classes visited. Their hash codes differ between JVMs. */
  private long identityHashed;

  private record Pair(Object value, Object copy) {
    @Override
    public boolean equals(Object other) {
      return other instanceof Pair pair && value == pair.value && copy == pair.copy;
    }

    @Override
    public int hashCode() {
      return 31 * System.identityHashCode(value) + System.identityHashCode(copy);
    }
  }

  private StateComparison() {}

  /** Throws an exception that locates the first difference, without revealing any data. */
  static void check(Object value, Object copy) {
    String difference = new StateComparison().compare(value, copy, 0);
    Assert.isNull(difference, () -> "value" + difference);
  }

  /** Returns the path and description of a difference, or null if there is none. */
  private String compare(Object value, Object copy, int depth) {
    limit.step(depth);
    if (value instanceof Enum || value instanceof Class) {
      identityHashed++;
    }
    if (value == copy) {
      return null;
    }
    if (value == null
        || copy == null
        || (value.getClass() != copy.getClass() && !isReplacedContainer(value, copy))) {
      return " would change from " + className(value) + " to " + className(copy);
    }
    if (value instanceof String
        || value instanceof Enum
        || ClassUtils.isPrimitiveWrapper(value.getClass())
        || ClassUtils.isPrimitiveArray(value.getClass())) {
      return differsUnless(Objects.deepEquals(value, copy));
    }

    var pair = new Pair(value, copy);
    if (!assumed.add(pair)) {
      return null;
    }
    int mark = trail.size();
    trail.add(pair);

    String difference = compareState(value, copy, depth + 1);
    while (difference != null && trail.size() > mark) {
      assumed.remove(trail.removeLast());
    }
    return difference;
  }

  private String compareState(Object value, Object copy, int depth) {
    if (value instanceof Object[] array) {
      return compareInOrder(Arrays.asList(array), Arrays.asList((Object[]) copy), depth);
    }

    if (value instanceof URL) {
      // URL.equals looks up the host.
      return differsUnless(value.toString().equals(copy.toString()));
    }
    if (value instanceof IdentityHashMap) {
      return " compares its keys by identity";
    }

    ObjectLayout layout = ObjectLayout.of(value.getClass());
    if (isIdentityConstant(value, layout)) {
      return " is a constant that its copy would not equal; give "
          + className(value)
          + " an equals method, or make it Serializable with readResolve";
    }

    String difference =
        value.getClass() == copy.getClass() ? compareFields(value, copy, layout, depth) : null;
    return difference == null ? compareRemainder(value, copy, layout, depth) : difference;
  }

  private String compareFields(Object value, Object copy, ObjectLayout layout, int depth) {
    long hashedBefore = identityHashed;
    for (Field field : layout.fields()) {
      if (isDerived(field, value, layout)) {
        continue;
      }

      String difference =
          compare(
              ReflectionUtils.getField(field, value), ReflectionUtils.getField(field, copy), depth);
      if (difference != null) {
        boolean dropped =
            value instanceof Serializable && Modifier.isTransient(field.getModifiers());
        return "." + field.getName() + difference + (dropped ? " (the field is transient)" : "");
      }
    }

    return identityHashed > hashedBefore && storesHashCode(value, layout)
        ? " stores a hash code that may be valid only in this JVM"
        : null;
  }

  /** Compares the state that {@link #compareFields} cannot access, or has skipped. */
  private String compareRemainder(Object value, Object copy, ObjectLayout layout, int depth) {
    if (!layout.opaque()
        && layout.fields().stream().noneMatch(field -> isDerived(field, value, layout))
        && value.getClass() == copy.getClass()) {
      return null;
    }

    if (isContainer(value)) {
      String difference = compare(lookupRule(value), lookupRule(copy), depth);
      return difference == null ? compareContents(value, copy, depth) : difference;
    }

    JdkValues.Adapter adapter = JdkValues.find(value.getClass());
    if (adapter != null) {
      return compareInOrder(adapter.split().apply(value), adapter.split().apply(copy), depth);
    }
    if (!(value instanceof Serializable)) {
      return differsUnless(value.equals(copy));
    }

    // An entry delegates to the application's equals.
    boolean reliableEquals = ObjectLayout.isJdk(value.getClass()) && !(value instanceof Map.Entry);
    return reliableEquals && value.equals(copy)
        ? null
        : compareInOrder(SerialForm.parts(value), SerialForm.parts(copy), depth);
  }

  private String compareContents(Object value, Object copy, int depth) {
    List<Object> values = JdkValues.contents(value);
    List<Object> copies = JdkValues.contents(copy);

    String difference = compareInOrder(values, copies, depth);
    if (difference != null
        && isUnordered(value)
        && values.size() == copies.size()
        && matchInAnyOrder(values, copies, value instanceof Map ? 2 : 1, depth)) {
      difference = null;
    }
    return difference == null ? checkLookups(copy) : difference;
  }

  private String compareInOrder(List<?> values, List<?> copies, int depth) {
    if (values.size() != copies.size()) {
      return " would change its size";
    }

    for (int i = 0; i < values.size(); i++) {
      String difference = compare(values.get(i), copies.get(i), depth);
      if (difference != null) {
        return "[]" + difference;
      }
    }
    return null;
  }

  /** Pairs up entries of {@code width} parts, whose first part is the key. */
  private boolean matchInAnyOrder(List<Object> values, List<Object> copies, int width, int depth) {
    Map<Integer, List<List<Object>>> unmatched = new HashMap<>();
    for (int i = 0; i < copies.size(); i += width) {
      unmatched
          .computeIfAbsent(stateHash(copies.get(i), 2), hash -> new ArrayList<>())
          .add(copies.subList(i, i + width));
    }

    for (int i = 0; i < values.size(); i += width) {
      List<Object> entry = values.subList(i, i + width);
      List<List<Object>> candidates = unmatched.getOrDefault(stateHash(entry.get(0), 2), List.of());
      int match = candidates.size() - 1;
      while (match >= 0 && compareInOrder(entry, candidates.get(match), depth) != null) {
        match--;
      }
      if (match < 0) {
        return false;
      }
      candidates.remove(match);
    }
    return true;
  }

  /** Hashes the simple fields of the top levels, which is enough to tell most keys apart. */
  private int stateHash(Object value, int levels) {
    limit.add(1);
    if (value == null) {
      return 0;
    }
    if (value instanceof String
        || value instanceof Enum
        || value instanceof UUID
        || value instanceof BigDecimal
        || value.getClass().getName().startsWith("java.time.")
        || ClassUtils.isPrimitiveWrapper(value.getClass())) {
      return value.hashCode();
    }

    int hash = 0;
    if (levels > 0) {
      for (Field field : ObjectLayout.of(value.getClass()).fields()) {
        if (!Modifier.isTransient(field.getModifiers())) {
          hash = 31 * hash + stateHash(ReflectionUtils.getField(field, value), levels - 1);
        }
      }
    }
    return hash;
  }

  /** In a cycle, a key can be inserted before the fields that its hash code uses are restored. */
  private static String checkLookups(Object copy) {
    Object keys = copy instanceof Map<?, ?> map ? map.keySet() : copy;
    return keys instanceof Set<?> set && !set.stream().allMatch(set::contains)
        ? " would not find its own keys"
        : null;
  }

  /** Returns the state besides the contents that decides how a container finds and orders keys. */
  private static Object lookupRule(Object container) {
    if (container instanceof SortedSet<?> set) {
      return set.comparator();
    } else if (container instanceof SortedMap<?, ?> map) {
      return map.comparator();
    } else if (container instanceof PriorityQueue<?> queue) {
      return queue.comparator();
    } else if (container.getClass() == LinkedHashMap.class) {
      return hasAccessOrder((LinkedHashMap<?, ?>) container);
    } else if (container.getClass().getNestHost() == Collections.class
        && container instanceof Serializable
        && !(container instanceof List)) {
      Object wrapped = SerialForm.parts(container).get(0);
      return isContainer(wrapped) ? wrapped : null;
    }
    return null;
  }

  @SuppressWarnings("unchecked")
  private static boolean hasAccessOrder(Map<?, ?> map) {
    var probe = (Map<Object, Object>) ((LinkedHashMap<?, ?>) map).clone();
    probe.clear();
    List.of("first", "second", "first").forEach(key -> probe.put(key, key));
    return probe.keySet().iterator().next().equals("second");
  }

  /**
   * Returns true for a transient field that the class rebuilds, or that caches a container's view.
   */
  private static boolean isDerived(Field field, Object value, ObjectLayout layout) {
    if (!Modifier.isTransient(field.getModifiers())) {
      return false;
    }

    boolean view =
        value instanceof Map && Set.of("keySet", "values", "entrySet").contains(field.getName());
    return view || layout.customForm();
  }

  /** A serialization proxy may choose another implementation, as for a sublist of Guava's lists. */
  private static boolean isReplacedContainer(Object value, Object copy) {
    return Stream.of(List.class, Set.class, Map.class)
            .anyMatch(kind -> kind.isInstance(value) && kind.isInstance(copy))
        && ObjectLayout.of(value.getClass()).customForm()
        && value.getClass().getPackageName().equals(copy.getClass().getPackageName());
  }

  private static boolean isIdentityConstant(Object value, ObjectLayout layout) {
    // Comparators and Spring Data's constants, such as Limit.unlimited(), work without identity.
    return !(value instanceof Comparator)
        && !value.getClass().getPackageName().equals("org.springframework.data.domain")
        && layout.constants().stream()
            .anyMatch(field -> ReflectionUtils.getField(field, null) == value)
        && ClassUtils.getMethod(value.getClass(), "equals", Object.class).getDeclaringClass()
            == Object.class;
  }

  /** Recognizes a memoized hash code that would be copied to other JVMs. */
  private static boolean storesHashCode(Object value, ObjectLayout layout) {
    return !layout.customForm()
        && layout.fields().stream()
            .filter(field ->
                !(value instanceof Serializable && Modifier.isTransient(field.getModifiers())))
            .filter(field -> field.getName().contains("hash") || field.getName().contains("Hash"))
            .anyMatch(field ->
                ReflectionUtils.getField(field, value) instanceof Integer hash
                    && hash != 0
                    && hash == value.hashCode());
  }

  private static boolean isContainer(Object value) {
    return value instanceof Collection || value instanceof Map;
  }

  private static boolean isUnordered(Object container) {
    return Stream.of(List.class, Queue.class, LinkedHashSet.class, LinkedHashMap.class)
        .noneMatch(ordered -> ordered.isInstance(container));
  }

  private static String differsUnless(boolean equal) {
    return equal ? null : " would change";
  }

  private static String className(Object value) {
    return value == null ? "null" : value.getClass().getTypeName();
  }
}

package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.math.BigDecimal;
import java.net.URL;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Calendar;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Hashtable;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.Set;
import java.util.TimeZone;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Compares a value with its deserialized copy by class and state. An application's {@code equals}
 * cannot decide this, because it may be missing or compare only an id.
 */
final class StateComparison {
  private static final List<Class<?>> UNORDERED =
      List.of(
          Set.of().getClass(),
          Set.of(1).getClass(),
          Map.of().getClass(),
          new HashMap<>().keySet().getClass(),
          Hashtable.class,
          Properties.class,
          ConcurrentHashMap.class,
          ConcurrentHashMap.KeySetView.class);

  private final WorkLimit limit = new WorkLimit();

  /** The pairs that are equal or still being compared, which ends cycles. */
  private final Set<Pair> assumed = new HashSet<>();

  /** The same pairs in order, so that a mismatch can retract what was assumed below it. */
  private final List<Pair> trail = new ArrayList<>();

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
    if (value == copy) {
      return null;
    }
    if (value == null || copy == null || value.getClass() != copy.getClass()) {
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
      assumed.remove(trail.remove(trail.size() - 1));
    }
    return difference;
  }

  private String compareState(Object value, Object copy, int depth) {
    if (value instanceof Object[] array) {
      return compareInOrder(Arrays.asList(array), Arrays.asList((Object[]) copy), depth);
    }

    // The parts of these classes do not cover every possible instance.
    if (value instanceof Locale || value instanceof Calendar || value instanceof TimeZone) {
      return differsUnless(value.equals(copy));
    }

    boolean container = value instanceof Collection || value instanceof Map;
    ValueAdapters.Adapter adapter = ValueAdapters.find(value.getClass());
    if (adapter != null) {
      return container && isUnordered(value)
          ? compareContents(value, copy, depth)
          : compareAdapted(adapter, value, copy, depth);
    }

    ObjectLayout layout = ObjectLayout.of(value.getClass());
    for (Field field : layout.fields()) {
      String difference =
          compare(
              ReflectionUtils.getField(field, value), ReflectionUtils.getField(field, copy), depth);
      if (difference != null) {
        return "." + field.getName() + difference;
      }
    }

    if (container && (layout.container() || layout.opaque())) {
      return compareContents(value, copy, depth);
    }
    if (value instanceof URL) {
      // URL.equals looks up the host.
      return differsUnless(value.toString().equals(copy.toString()));
    }
    return differsUnless(!layout.opaque() || value.equals(copy));
  }

  private String compareAdapted(
      ValueAdapters.Adapter adapter, Object value, Object copy, int depth) {
    String difference =
        compareInOrder(adapter.split().apply(value), adapter.split().apply(copy), depth);
    return difference == null ? checkLookups(copy) : difference;
  }

  private String compareContents(Object value, Object copy, int depth) {
    List<Object> values = ValueAdapters.contents(value);
    List<Object> copies = ValueAdapters.contents(copy);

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
    if (levels > 0 && ValueAdapters.find(value.getClass()) == null) {
      for (Field field : ObjectLayout.of(value.getClass()).fields()) {
        hash = 31 * hash + stateHash(ReflectionUtils.getField(field, value), levels - 1);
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

  private static boolean isUnordered(Object container) {
    if (container instanceof LinkedHashSet || container instanceof LinkedHashMap) {
      return false;
    }
    return container instanceof HashSet
        || container instanceof HashMap
        || UNORDERED.contains(container.getClass());
  }

  private static String differsUnless(boolean equal) {
    return equal ? null : " would change";
  }

  private static String className(Object value) {
    return value == null ? "null" : value.getClass().getTypeName();
  }
}

package io.github.kvstore.spring;

import java.nio.charset.Charset;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalDouble;
import java.util.OptionalInt;
import java.util.OptionalLong;
import java.util.TreeMap;
import java.util.function.Function;

/** Takes apart and rebuilds the common JDK values that are not serializable, such as Optional. */
final class JdkValues {
  /** Converts between a value and the parts that make up its state. */
  record Adapter(Function<Object, List<?>> split, Function<List<Object>, Object> build) {}

  private static final Map<Class<?>, Adapter> ADAPTERS = new HashMap<>();

  static {
    single(Optional.class, optional -> optional.orElse(null), Optional::ofNullable);
    single(
        OptionalInt.class,
        optional -> optional.stream().toArray(),
        (int[] values) -> Arrays.stream(values).findFirst());
    single(
        OptionalLong.class,
        optional -> optional.stream().toArray(),
        (long[] values) -> Arrays.stream(values).findFirst());
    single(
        OptionalDouble.class,
        optional -> optional.stream().toArray(),
        (double[] values) -> Arrays.stream(values).findFirst());

    single(Path.of("").getClass(), Path::toString, (String text) -> Path.of(text));
    for (Charset charset :
        List.of(StandardCharsets.UTF_8, StandardCharsets.ISO_8859_1, StandardCharsets.US_ASCII)) {
      add(charset.getClass(), value -> List.of(), parts -> charset);
    }

    view(parts -> new ArrayList<>(parts).subList(0, parts.size()));
    view(parts -> parts.stream().toList().subList(0, parts.size()));
    view(parts -> keyedBy(new HashMap<>(), parts).keySet());
    view(parts -> keyedBy(new LinkedHashMap<>(), parts).keySet());
    view(parts -> indexed(new HashMap<>(), parts).values());
    view(parts -> indexed(new LinkedHashMap<>(), parts).values());
    view(parts -> indexed(new TreeMap<>(), parts).values());
  }

  private JdkValues() {}

  /** Returns the adapter for exactly this class, or null. */
  static Adapter find(Class<?> type) {
    return ADAPTERS.get(type);
  }

  /** Returns the elements of a collection, or the alternating keys and values of a map. */
  static List<Object> contents(Object container) {
    if (container instanceof Collection<?> collection) {
      WorkLimit.checkSize(collection.size());
      return new ArrayList<>(collection);
    }

    Map<?, ?> map = (Map<?, ?>) container;
    WorkLimit.checkSize(map.size());
    List<Object> parts = new ArrayList<>();
    map.forEach((key, value) -> Collections.addAll(parts, key, value));
    return parts;
  }

  private static <T> void add(
      Class<T> type, Function<T, List<?>> split, Function<List<Object>, Object> build) {
    ADAPTERS.put(type, new Adapter(value -> split.apply(type.cast(value)), build));
  }

  @SuppressWarnings("unchecked")
  private static <T, P> void single(
      Class<T> type, Function<T, P> split, Function<P, Object> build) {
    add(
        type,
        value -> Collections.singletonList(split.apply(value)),
        parts -> build.apply((P) parts.get(0)));
  }

  /** Finds the class by building a sample, because these classes are private. */
  private static void view(Function<List<Object>, Object> build) {
    add(build.apply(List.of(1, 2)).getClass(), JdkValues::contents, build);
  }

  private static Map<Object, Object> keyedBy(Map<Object, Object> map, List<Object> keys) {
    keys.forEach(key -> map.put(key, true));
    return map;
  }

  private static Map<Object, Object> indexed(Map<Object, Object> map, List<Object> values) {
    values.forEach(value -> map.put(map.size(), value));
    return map;
  }
}

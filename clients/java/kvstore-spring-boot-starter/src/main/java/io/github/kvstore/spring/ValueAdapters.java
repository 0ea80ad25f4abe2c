package io.github.kvstore.spring;

import java.io.File;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.net.MalformedURLException;
import java.net.URI;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.Time;
import java.sql.Timestamp;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.Month;
import java.time.MonthDay;
import java.time.OffsetDateTime;
import java.time.OffsetTime;
import java.time.Period;
import java.time.Year;
import java.time.YearMonth;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.time.ZonedDateTime;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.Calendar;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.Currency;
import java.util.Date;
import java.util.EnumMap;
import java.util.EnumSet;
import java.util.GregorianCalendar;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Hashtable;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.LinkedList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalDouble;
import java.util.OptionalInt;
import java.util.OptionalLong;
import java.util.PriorityQueue;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.Stack;
import java.util.TimeZone;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.UUID;
import java.util.Vector;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiFunction;
import java.util.function.Function;
import java.util.regex.Pattern;
import org.springframework.util.Assert;
import org.springframework.util.LinkedCaseInsensitiveMap;

/**
 * Takes apart and rebuilds the classes whose fields cannot be copied, which are mostly the JDK's
 * value types and collections. Each adapter restores exactly one class.
 */
@SuppressWarnings({"unchecked", "rawtypes", "JdkObsolete", "JavaUtilDate"})
final class ValueAdapters {
  /** Converts between a value and the parts that make up its state. */
  record Adapter(Function<Object, List<?>> split, Function<List<Object>, Object> build) {}

  /** Parsing a number or a pattern takes quadratic time. */
  private static final int MAX_TEXT_LENGTH = 20_000;

  private static final Map<Class<?>, Adapter> ADAPTERS = new HashMap<>();

  static {
    addScalars();
    addTimes();
    addHolders();
    addCollections();
    addMaps();
    addWrappers();
  }

  private ValueAdapters() {}

  /** Returns the adapter for exactly this class, or null. */
  static Adapter find(Class<?> type) {
    return ADAPTERS.get(type);
  }

  /**
   * Returns true for a class that is stored as text, and only in a field of that type. In a
   * collection, stored data could make the reader hash a URL, which looks up its host.
   */
  static boolean isLocation(Class<?> type) {
    return type == URL.class || type == File.class || type == Path.class;
  }

  /** Converts what was stored for a field to its value. */
  static Object fieldValue(Class<?> type, Object stored) throws MalformedURLException {
    if (!isLocation(type) || !(stored instanceof String text)) {
      return stored;
    }
    if (type == URL.class) {
      return URI.create(text).toURL();
    }
    return type == File.class ? new File(text) : Path.of(text);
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

  /** Replaces the {@link #contents} of a collection or map, and returns it. */
  static <T> T fill(T container, List<Object> parts) {
    if (container instanceof Collection collection) {
      collection.clear();
      collection.addAll(parts);
      return container;
    }

    Assert.isTrue(parts.size() % 2 == 0, "a map has a key without a value");
    Map<Object, Object> map = (Map<Object, Object>) container;
    map.clear();
    for (int i = 0; i < parts.size(); i += 2) {
      map.put(parts.get(i), parts.get(i + 1));
    }
    return container;
  }

  private static void addScalars() {
    text(Byte.class, Byte::valueOf);
    text(Short.class, Short::valueOf);
    text(Long.class, Long::valueOf);
    text(Float.class, Float::valueOf);
    text(Double.class, Double::valueOf);
    text(Character.class, text -> text.charAt(0));
    text(BigInteger.class, BigInteger::new);
    text(BigDecimal.class, BigDecimal::new);
    text(UUID.class, UUID::fromString);
    text(URI.class, URI::create);
    text(Currency.class, Currency::getInstance);
    single(Locale.class, Locale::toLanguageTag, Locale::forLanguageTag);
    single(
        byte[].class,
        Base64.getEncoder()::encodeToString,
        (String text) -> Base64.getDecoder().decode(text));
    add(
        Pattern.class,
        pattern -> List.of(pattern.pattern(), pattern.flags()),
        parts ->
            Pattern.compile(bounded(Pattern.class, (String) parts.get(0)), (int) parts.get(1)));

    for (Object constant :
        List.of(
            String.CASE_INSENSITIVE_ORDER,
            Comparator.naturalOrder(),
            Comparator.reverseOrder(),
            StandardCharsets.UTF_8,
            StandardCharsets.ISO_8859_1,
            StandardCharsets.US_ASCII,
            Collections.emptyList(),
            Collections.emptySet(),
            Collections.emptyMap())) {
      add(constant.getClass(), value -> List.of(), parts -> constant);
    }
  }

  private static void addTimes() {
    text(Duration.class, Duration::parse);
    text(Instant.class, Instant::parse);
    text(LocalDate.class, LocalDate::parse);
    text(LocalDateTime.class, LocalDateTime::parse);
    text(LocalTime.class, LocalTime::parse);
    text(MonthDay.class, MonthDay::parse);
    text(OffsetDateTime.class, OffsetDateTime::parse);
    text(OffsetTime.class, OffsetTime::parse);
    text(Period.class, Period::parse);
    text(YearMonth.class, YearMonth::parse);
    text(ZonedDateTime.class, ZonedDateTime::parse);
    text(ZoneOffset.class, ZoneOffset::of);
    text(ZoneId.of("UTC").getClass(), ZoneId::of);
    single(Year.class, Year::getValue, Year::of);

    single(Date.class, Date::getTime, (Long millis) -> new Date(millis));
    single(java.sql.Date.class, Date::getTime, (Long millis) -> new java.sql.Date(millis));
    single(Time.class, Date::getTime, (Long millis) -> new Time(millis));
    single(Timestamp.class, Timestamp::toInstant, (Instant instant) -> Timestamp.from(instant));
    single(
        TimeZone.getTimeZone("UTC").getClass(),
        TimeZone::getID,
        (String id) -> TimeZone.getTimeZone(id));
    add(
        GregorianCalendar.class,
        calendar ->
            List.of(
                calendar.getTimeInMillis(),
                calendar.getTimeZone(),
                calendar.getFirstDayOfWeek(),
                calendar.getMinimalDaysInFirstWeek()),
        parts ->
            new Calendar.Builder()
                .setCalendarType("gregory")
                .setInstant((long) parts.get(0))
                .setTimeZone((TimeZone) parts.get(1))
                .setWeekDefinition((int) parts.get(2), (int) parts.get(3))
                .build());
  }

  private static void addHolders() {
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
    single(AtomicBoolean.class, AtomicBoolean::get, (Boolean value) -> new AtomicBoolean(value));
    single(AtomicInteger.class, AtomicInteger::get, (Integer value) -> new AtomicInteger(value));
    single(AtomicLong.class, AtomicLong::get, (Long value) -> new AtomicLong(value));
    single(
        AtomicReference.class,
        AtomicReference::get,
        (Object value) -> new AtomicReference<>(value));
  }

  private static void addCollections() {
    container(ArrayList::new);
    container(LinkedList::new);
    container(ArrayDeque::new);
    container(Vector::new);
    container(ConcurrentLinkedQueue::new);
    container(parts -> fill(new Stack<>(), parts));
    container(CopyOnWriteArrayList::new);
    container(LinkedHashSet::new);
    container(parts -> fill(ConcurrentHashMap.newKeySet(), parts));
    container(parts -> Arrays.asList(parts.toArray()));
    container(parts -> Collections.singletonList(parts.get(0)));
    container(parts -> Collections.singleton(parts.get(0)));
    container(parts -> Collections.nCopies(parts.size(), parts.isEmpty() ? null : parts.get(0)));
    container(parts -> new ArrayList<>(parts).subList(0, parts.size()));

    // The immutable collections have separate classes for few and for many elements.
    container(List::copyOf);
    container(parts -> parts.stream().toList());
    container(parts -> parts.stream().toList().subList(0, parts.size()));
    container(parts -> Set.of(parts.toArray()));
    add(Set.of().getClass(), ValueAdapters::contents, parts -> Set.of(parts.toArray()));

    container(parts -> indexed(new TreeMap<>(), parts).values());
    container(parts -> indexed(new ConcurrentHashMap<>(), parts).values());
    container(parts -> keyedBy(new HashMap<>(), parts).keySet());
    container(parts -> keyedBy(new LinkedHashMap<>(), parts).keySet());
    container(parts -> indexed(new HashMap<>(), parts).values());
    container(parts -> indexed(new LinkedHashMap<>(), parts).values());

    configured(
        HashSet.class,
        set -> tableSize(set),
        (Integer size, Integer count) -> new HashSet<>(Math.min(size, maxTableSize(count))));
    configured(
        TreeSet.class,
        set -> set.comparator(),
        (Comparator order, Integer count) -> new TreeSet<>(order));
    configured(
        PriorityQueue.class,
        sorted -> sorted.comparator(),
        (Comparator order, Integer count) -> new PriorityQueue<>(order));
    configured(
        ConcurrentSkipListSet.class,
        sorted -> sorted.comparator(),
        (Comparator order, Integer count) -> new ConcurrentSkipListSet<>(order));
    for (EnumSet<?> sample :
        List.of(EnumSet.noneOf(Month.class), EnumSet.noneOf(Character.UnicodeScript.class))) {
      configured(
          sample.getClass(),
          SerialProbe::enumConstant,
          (Enum constant, Integer count) -> EnumSet.noneOf(constant.getDeclaringClass()));
    }
  }

  private static void addMaps() {
    container(parts -> fill(new ConcurrentHashMap<>(), parts));
    container(parts -> fill(new Hashtable<>(), parts));
    container(parts -> Collections.singletonMap(parts.get(0), parts.get(1)));
    container(parts -> Map.of(parts.get(0), parts.get(1)));
    add(
        Map.of().getClass(),
        ValueAdapters::contents,
        parts -> Map.copyOf(fill(new LinkedHashMap<>(), parts)));

    configured(
        HashMap.class,
        map -> tableSize(map.keySet()),
        (Integer size, Integer count) -> new HashMap<>(Math.min(size, maxTableSize(count))));
    configured(
        LinkedHashMap.class,
        map -> hasAccessOrder(map),
        (Boolean accessOrder, Integer count) -> new LinkedHashMap<>(16, 0.75f, accessOrder));
    configured(
        TreeMap.class,
        map -> map.comparator(),
        (Comparator order, Integer count) -> new TreeMap<>(order));
    configured(
        EnumMap.class,
        SerialProbe::enumConstant,
        (Enum constant, Integer count) -> new EnumMap(constant.getDeclaringClass()));
    configured(
        LinkedCaseInsensitiveMap.class,
        map -> map.getLocale(),
        (Locale locale, Integer count) -> new LinkedCaseInsensitiveMap<>(locale));
    configured(
        ConcurrentSkipListMap.class,
        map -> map.comparator(),
        (Comparator order, Integer count) -> new ConcurrentSkipListMap<>(order));
  }

  private static void addWrappers() {
    container(Collections::unmodifiableCollection);
    container(parts -> Collections.unmodifiableList(new ArrayList<>(parts)));
    container(parts -> Collections.unmodifiableList(new LinkedList<>(parts)));
    container(parts -> Collections.synchronizedList(new ArrayList<>(parts)));

    // The wrapped set or map decides how keys are compared, so it is part of the state.
    wrapper(new TreeSet<>(), (Set<Object> set) -> Collections.unmodifiableSet(set));
    wrapper(new TreeSet<>(), (SortedSet<Object> set) -> Collections.unmodifiableSortedSet(set));
    wrapper(new TreeSet<>(), (Set<Object> set) -> Collections.synchronizedSet(set));
    wrapper(new TreeMap<>(), (Map<Object, Object> map) -> Collections.unmodifiableMap(map));
    wrapper(
        new TreeMap<>(), (SortedMap<Object, Object> map) -> Collections.unmodifiableSortedMap(map));
    wrapper(new TreeMap<>(), (Map<Object, Object> map) -> Collections.synchronizedMap(map));
  }

  private static <T> void add(
      Class<T> type, Function<T, List<?>> split, Function<List<Object>, Object> build) {
    ADAPTERS.put(type, new Adapter(value -> split.apply(type.cast(value)), build));
  }

  private static <T, P> void single(
      Class<T> type, Function<T, P> split, Function<P, Object> build) {
    add(
        type,
        value -> Collections.singletonList(split.apply(value)),
        parts -> build.apply((P) parts.get(0)));
  }

  private static void text(Class<?> type, Function<String, Object> parse) {
    single(type, Object::toString, (String text) -> parse.apply(bounded(type, text)));
  }

  private static String bounded(Class<?> type, String text) {
    Assert.isTrue(
        text.length() <= MAX_TEXT_LENGTH,
        () -> "a " + type.getName() + " has more than " + MAX_TEXT_LENGTH + " characters");
    return text;
  }

  /** Finds the class by building a sample, because many of these classes are private. */
  private static void container(Function<List<Object>, Object> build) {
    add(build.apply(List.of(1, 2)).getClass(), ValueAdapters::contents, build);
  }

  /** Adds a container whose first part is a constructor argument, such as its comparator. */
  private static <T, P> void configured(
      Class<T> type, Function<T, Object> argument, BiFunction<P, Integer, Object> create) {
    add(
        type,
        value -> {
          List<Object> parts = contents(value);
          parts.add(0, argument.apply(value));
          return parts;
        },
        parts ->
            fill(create.apply((P) parts.get(0), parts.size()), parts.subList(1, parts.size())));
  }

  private static <T> void wrapper(T sample, Function<T, Object> wrap) {
    single(wrap.apply(sample).getClass(), value -> (T) SerialProbe.wrapped(value), wrap);
  }

  private static Map<Object, Object> keyedBy(Map<Object, Object> map, List<Object> keys) {
    keys.forEach(key -> map.put(key, true));
    return map;
  }

  private static Map<Object, Object> indexed(Map<Object, Object> map, List<Object> values) {
    values.forEach(value -> map.put(map.size(), value));
    return map;
  }

  private static boolean hasAccessOrder(Map<?, ?> map) {
    var probe = (Map<Object, Object>) ((LinkedHashMap<?, ?>) map).clone();
    fill(probe, List.of("first", 1, "second", 2, "first", 3));
    return probe.keySet().iterator().next().equals("second");
  }

  /** Finds a table size with the same iteration order, so that a hit also prints like the miss. */
  private static int tableSize(Set<?> keys) {
    for (int size = 1; size <= maxTableSize(keys.size()); size *= 2) {
      if (size >= keys.size()) {
        Set<Object> copy = new HashSet<>(size);
        copy.addAll(keys);
        if (Arrays.equals(copy.toArray(), keys.toArray())) {
          return size;
        }
      }
    }
    return keys.size();
  }

  private static int maxTableSize(int count) {
    return Math.max(128, 8 * count);
  }
}

package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.net.URI;
import java.sql.Timestamp;
import java.time.Instant;
import java.util.Arrays;
import java.util.Currency;
import java.util.Date;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.data.domain.Limit;
import org.springframework.data.domain.Pageable;
import org.springframework.data.domain.Sort;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Encodes cache keys with their types. Unlike {@code toString}, this distinguishes 1 from "1", and
 * the arguments ("a,b", "c") from ("a", "b,c").
 *
 * <p>The text of a key must never change, because evictions have to reach the entries of other
 * releases during a rolling deployment.
 */
final class StandardKeyConverter implements KvCacheKeyConverter {
  private static final int MAX_DEPTH = 100;
  private static final boolean SPRING_DATA =
      ClassUtils.isPresent(
          "org.springframework.data.domain.Pageable", StandardKeyConverter.class.getClassLoader());
  private static final Set<Class<?>> PRINTABLE =
      Set.of(
          BigDecimal.class,
          BigInteger.class,
          Currency.class,
          Locale.class,
          URI.class,
          UUID.class,
          Class.class);

  private final UnaryOperator<Object> substitute;

  StandardKeyConverter(UnaryOperator<Object> substitute) {
    this.substitute = substitute;
  }

  @Override
  public String convert(Object key) {
    return encode(key, 0);
  }

  private String encode(Object original, int depth) {
    Assert.isTrue(
        depth <= MAX_DEPTH,
        "a cache key is cyclic, or nested more than " + MAX_DEPTH + " levels deep");

    Object key = original == null ? null : substitute.apply(original);
    if (key == null) {
      return "null()";
    }
    Class<?> type = key.getClass();
    if (key instanceof String text) {
      return text.isEmpty() ? "String()" : Keys.escape(text);
    } else if (key instanceof Enum<?> constant) {
      return tuple(depth, constant.getDeclaringClass().getName(), Stream.of(constant.name()));
    } else if (ClassUtils.isPrimitiveWrapper(type)
        || PRINTABLE.contains(type)
        || type.getName().startsWith("java.time.")) {
      return tuple(depth, type.getSimpleName(), Stream.of(key.toString()));
    } else if (key instanceof SimpleKey) {
      // SimpleKey has no accessor for its arguments. The field is part of its serialized form.
      return tuple(depth, "", Arrays.stream((Object[]) field(key, "params")));
    } else if (type.isRecord()) {
      return tuple(
          depth,
          type.getName(),
          Arrays.stream(type.getRecordComponents()).map(part -> field(key, part.getName())));
    } else if (type.isArray()) {
      return tuple(depth, type.getTypeName(), Arrays.stream(ObjectUtils.toObjectArray(key)));
    } else if (key instanceof Optional<?> optional) {
      return tuple(depth, "Optional", optional.stream());
    } else if (key instanceof List<?> list) {
      return tuple(depth, "List", list.stream());
    } else if (key instanceof Set<?> set) {
      return join("Set", set.stream().map(part -> encode(part, depth + 1)).sorted());
    } else if (key instanceof Map<?, ?> map) {
      return join(
          "Map",
          map.entrySet().stream()
              .map(entry ->
                  encode(entry.getKey(), depth + 1) + "=" + encode(entry.getValue(), depth + 1))
              .sorted());
    } else if (key instanceof Date date) {
      return tuple(depth, type.getName(), Stream.of(instant(date).toString()));
    } else if (SPRING_DATA && SpringData.supports(key)) {
      return tuple(depth, type.getSimpleName(), SpringData.parts(key));
    }

    throw new IllegalArgumentException(
        type.getName()
            + " cannot be a cache key; use strings, numbers, enums, records or collections of them,"
            + " for example with key = \"#user.id\", or define a KvCacheKeyConverter bean");
  }

  private String tuple(int depth, String name, Stream<?> parts) {
    return join(name, parts.map(part -> encode(part, depth + 1)));
  }

  private static String join(String name, Stream<String> parts) {
    return parts.collect(Collectors.joining(",", name + "(", ")"));
  }

  private static Object field(Object owner, String name) {
    Field field = ReflectionUtils.findField(owner.getClass(), name);
    ReflectionUtils.makeAccessible(field);
    return ReflectionUtils.getField(field, owner);
  }

  @SuppressWarnings("JavaUtilDate") // java.sql.Date does not support toInstant.
  private static Instant instant(Date date) {
    return date instanceof Timestamp ? date.toInstant() : Instant.ofEpochMilli(date.getTime());
  }

  /** Loaded only if Spring Data is present. */
  private static final class SpringData {
    /** An application's own subclasses are excluded, because they may have more state. */
    static boolean supports(Object key) {
      return key.getClass().getName().startsWith("org.springframework.data.")
          && (key instanceof Pageable
              || key instanceof Sort
              || key instanceof Sort.Order
              || key instanceof Limit);
    }

    static Stream<?> parts(Object key) {
      if (key instanceof Pageable page) {
        return page.isPaged()
            ? Stream.of(page.getOffset(), page.getPageSize(), page.getSort())
            : Stream.of(page.getSort());
      } else if (key instanceof Sort.Order order) {
        return Stream.of(
            order.getProperty(),
            order.getDirection().name(),
            order.isIgnoreCase(),
            order.getNullHandling().name());
      } else if (key instanceof Limit limit) {
        return limit.isLimited() ? Stream.of(limit.max()) : Stream.empty();
      }
      return ((Sort) key).stream();
    }
  }
}

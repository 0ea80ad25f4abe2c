package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Arrays;
import java.util.Currency;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.util.ClassUtils;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;

/** Maps cache keys and session ids to kvstore keys that are the same in every JVM. */
final class Keys {
  private static final int MAX_READABLE_LENGTH = 512;
  private static final Set<Class<?>> PRINTABLE =
      Set.of(
          BigDecimal.class,
          BigInteger.class,
          Currency.class,
          Locale.class,
          URI.class,
          UUID.class,
          Class.class);

  private Keys() {}

  /**
   * Encodes a cache key. Unlike {@code toString}, this distinguishes 1 from "1", and the arguments
   * ("a,b", "c") from ("a", "b,c").
   */
  static String cacheKey(Object key) {
    String text = encode(key);
    return text.length() <= MAX_READABLE_LENGTH ? text : "sha256=" + sha256(text);
  }

  /** Escapes all punctuation that has a meaning in keys, and surrogates, which may be unpaired. */
  static String escape(String text) {
    var escaped = new StringBuilder();
    for (int i = 0; i < text.length(); i++) {
      char c = text.charAt(i);
      if (Character.isSurrogate(c)) {
        escaped.append("%u").append(HexFormat.of().toHexDigits(c));
      } else if (c < ' ' || "%/,()=".indexOf(c) >= 0) {
        escaped.append('%').append(HexFormat.of().toHexDigits((byte) c));
      } else {
        escaped.append(c);
      }
    }
    return escaped.toString();
  }

  static String sha256(String text) {
    try {
      return HexFormat.of()
          .formatHex(
              MessageDigest.getInstance("SHA-256").digest(text.getBytes(StandardCharsets.UTF_8)));
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException("this JVM lacks SHA-256", e);
    }
  }

  private static String encode(Object key) {
    if (key == null) {
      return "null()";
    }
    Class<?> type = key.getClass();
    if (key instanceof String text) {
      return text.isEmpty() ? "String()" : escape(text);
    } else if (key instanceof Enum<?> constant) {
      return tuple(constant.getDeclaringClass().getName(), Stream.of(constant.name()));
    } else if (ClassUtils.isPrimitiveWrapper(type)
        || PRINTABLE.contains(type)
        || type.getName().startsWith("java.time.")) {
      return tuple(type.getSimpleName(), Stream.of(key.toString()));
    } else if (key instanceof SimpleKey) {
      // SimpleKey has no accessor for its arguments. The field is part of its serialized form.
      return tuple("", Arrays.stream((Object[]) field(key, "params")));
    } else if (type.isRecord()) {
      return tuple(
          type.getName(),
          Arrays.stream(type.getRecordComponents()).map(part -> field(key, part.getName())));
    } else if (type.isArray()) {
      return tuple(type.getTypeName(), Arrays.stream(ObjectUtils.toObjectArray(key)));
    } else if (key instanceof Optional<?> optional) {
      return tuple("Optional", optional.stream());
    } else if (key instanceof List<?> list) {
      return tuple("List", list.stream());
    } else if (key instanceof Set<?> set) {
      return join("Set", set.stream().map(Keys::encode).sorted());
    } else if (key instanceof Map<?, ?> map) {
      return join(
          "Map",
          map.entrySet().stream()
              .map(entry -> encode(entry.getKey()) + "=" + encode(entry.getValue()))
              .sorted());
    }
    throw new IllegalArgumentException(
        type.getName()
            + " cannot be a cache key; use strings, numbers, enums, records or collections of them,"
            + " for example with key = \"#user.id\"");
  }

  private static String tuple(String name, Stream<?> parts) {
    return join(name, parts.map(Keys::encode));
  }

  private static String join(String name, Stream<String> parts) {
    return parts.collect(Collectors.joining(",", name + "(", ")"));
  }

  private static Object field(Object owner, String name) {
    Field field = ReflectionUtils.findField(owner.getClass(), name);
    ReflectionUtils.makeAccessible(field);
    return ReflectionUtils.getField(field, owner);
  }
}

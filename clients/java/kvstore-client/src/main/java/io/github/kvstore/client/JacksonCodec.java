package io.github.kvstore.client;

import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;

/** The rules for exact reads and writes that both Jackson versions share. */
abstract class JacksonCodec implements JsonCodec {
  private final Map<Class<?>, Optional<BeanRisks>> risks = new ConcurrentHashMap<>();

  /** Encodes a value without checking it. */
  abstract String write(Object value, ObjectListener listener) throws IOException;

  /** Decodes text. Unless {@code truncate} is set, only an integer literal fits an integer. */
  abstract Object read(String json, Type type, boolean truncate) throws IOException;

  /** Returns null unless Jackson writes the class through its getters and fields. */
  abstract BeanMapping introspect(Class<?> type);

  /** Decodes text, and accepts {@code 20.0} but not {@code 19.99} for an integer. */
  final Object readExactly(String json, Type type) throws IOException {
    try {
      return read(json, type, /* truncate= */ false);
    } catch (IOException | RuntimeException e) {
      // Jackson accepts either all decimals for an integer or none. If the text fits once its whole
      // numbers are integer literals, truncation changes no value.
      String withIntegers = withWholeNumbersAsIntegers(json);
      if (withIntegers.equals(json)) {
        throw e;
      }
      read(withIntegers, type, /* truncate= */ false);
      return read(json, type, /* truncate= */ true);
    }
  }

  private static String withWholeNumbersAsIntegers(String json) {
    try {
      return JsonPart.parse(json).withNumbers(ExactNumbers::asInteger);
    } catch (RuntimeException e) {
      return json; // The text is malformed, which Jackson's own error describes.
    }
  }

  /** Returns null for a class that is trusted, such as a map or one with its own serializer. */
  final BeanRisks risksOf(Class<?> type) {
    Optional<BeanRisks> known = risks.get(type);
    return (known != null ? known : risks.computeIfAbsent(type, this::assess)).orElse(null);
  }

  private Optional<BeanRisks> assess(Class<?> type) {
    // A proxy's getters forward to another object, so its own fields are empty.
    String name = type.getName();
    boolean isProxy =
        name.contains("$HibernateProxy")
            || name.startsWith("org.hibernate.proxy.")
            || (name.contains("$$") && !type.isHidden());
    return Optional.ofNullable(isProxy ? null : introspect(type))
        .map(mapping -> new BeanRisks(type, mapping, () -> emptyInstance(type)));
  }

  private Object emptyInstance(Class<?> type) {
    try {
      return readExactly("{}", type);
    } catch (IOException | RuntimeException e) {
      return null;
    }
  }

  /** Encodes and decodes a value. Returns null if its class cannot be read on its own. */
  final Object readBack(Object value) {
    try {
      Object copy = readExactly(write(value, ObjectListener.NONE), value.getClass());
      return value.getClass().isInstance(copy) ? copy : null;
    } catch (IOException | RuntimeException e) {
      return null;
    }
  }
}

package io.github.kvstore.spring;

import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import org.springframework.util.Assert;

/**
 * Finds state that a JDK collection exposes only in its serialized form. The probe discards the
 * output, and does not descend into the collection's parts.
 */
final class SerialProbe extends ObjectOutputStream {
  private boolean started;
  private Object firstPart;
  private Class<?> enumType;

  private SerialProbe() throws IOException {
    super(OutputStream.nullOutputStream());
    enableReplaceObject(true);
  }

  /** Returns the set or map behind an unmodifiable or synchronized wrapper. */
  static Object wrapped(Object wrapper) {
    Object part = inspect(wrapper).firstPart;
    if (part instanceof Set || part instanceof Map) {
      return part;
    }

    // Set.of, Map.of and EnumSet appear as serialization proxies. They compare keys with equals.
    Assert.isTrue(
        ObjectLayout.isJdk(part.getClass()),
        () -> "cannot copy a wrapped " + part.getClass().getName());
    return wrapper instanceof Map<?, ?> map
        ? new LinkedHashMap<>(map)
        : new LinkedHashSet<>((Set<?>) wrapper);
  }

  /** Returns a constant of the key type of an EnumSet or EnumMap, which may be empty. */
  static Object enumConstant(Object container) {
    return inspect(container).enumType.getEnumConstants()[0];
  }

  private static SerialProbe inspect(Object container) {
    try (var probe = new SerialProbe()) {
      probe.writeObject(container);
      return probe;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  protected Object replaceObject(Object object) {
    if (!started) {
      started = true;
      return object;
    }

    if (firstPart == null) {
      firstPart = object;
    }
    return null;
  }

  @Override
  protected void annotateClass(Class<?> type) {
    if (enumType == null && type.isEnum()) {
      enumType = type;
    }
  }
}

package io.github.kvstore.spring;

import io.github.kvstore.spring.SerialProxies.Slot;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.OutputStream;
import java.io.Serializable;
import java.util.ArrayDeque;
import java.util.Queue;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Writes a cached value with Java serialization, and {@link SerialProxies} where a class lacks it.
 *
 * <p>The JDK resolves a proxy only after reading all of it, so a collection inside a bean cannot
 * refer back to the bean. For such cycles, the writer can defer the fields that may close one until
 * after the root object. That is not the default, because {@code hashCode} and {@code readObject}
 * methods then see incomplete beans.
 */
final class ValueWriter extends ObjectOutputStream {
  private static final int MAX_REPORTED_PATH = 300;

  private final boolean breakCycles;
  private final Queue<Slot> deferred = new ArrayDeque<>();

  private ValueWriter(OutputStream out, boolean breakCycles) throws IOException {
    super(out);
    this.breakCycles = breakCycles;
    enableReplaceObject(true);
  }

  static void serialize(Object value, OutputStream bytes, boolean breakCycles) throws IOException {
    try (var out = new ValueWriter(bytes, breakCycles)) {
      out.writeObject(value);
      while (!out.deferred.isEmpty()) {
        out.writeSlot(out.deferred.remove());
      }
    }
  }

  void writeOrDefer(Slot slot) throws IOException {
    if (breakCycles && mayCloseCycle(slot.get())) {
      deferred.add(slot);
      writeObject(SerialProxies.Marker.DEFERRED);
    } else {
      writeSlot(slot);
    }
  }

  void writeSlot(Slot slot) throws IOException {
    try {
      writeObject(slot.get());
    } catch (IllegalArgumentException e) {
      String message = "field " + slot.field().getName() + ": " + e.getMessage();
      throw message.length() > MAX_REPORTED_PATH ? e : new IllegalArgumentException(message, e);
    }
  }

  /**
   * Returns true if the stream records the field names of a class. With a fixed {@code
   * serialVersionUID}, the JDK alone would leave a new field empty.
   */
  static boolean hasSignature(Class<?> type) {
    return !ObjectLayout.isJdk(type)
        && !type.isArray()
        && !type.isEnum()
        && !SerialProxies.isProxy(type);
  }

  @Override
  protected Object replaceObject(Object value) {
    if (value == null) {
      return null;
    }

    HibernateValues.rejectLazy(value);
    return value instanceof Serializable ? value : SerialProxies.of(value);
  }

  @Override
  protected void annotateClass(Class<?> type) throws IOException {
    if (hasSignature(type)) {
      writeUTF(ObjectLayout.of(type).signature());
    }
  }

  /** Excludes beans, which defer their own fields, and ids, which hash codes usually need. */
  private static boolean mayCloseCycle(Object part) {
    if (isScalar(part)) {
      return false;
    }

    Class<?> type = part.getClass();
    ObjectLayout layout = ObjectLayout.of(type);
    if (type.isArray() || layout.opaque()) {
      return true;
    }
    return (part instanceof Serializable || type.isRecord())
        && !layout.fields().stream()
            .allMatch(field -> isScalar(ReflectionUtils.getField(field, part)));
  }

  private static boolean isScalar(Object part) {
    return part == null || BeanUtils.isSimpleValueType(part.getClass());
  }
}

package io.github.kvstore.spring;

import io.github.kvstore.spring.SerialProxies.Slot;
import java.io.IOException;
import java.io.ObjectStreamClass;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Reads one value that {@link ValueWriter} wrote. Besides the trusted classes, the data can name
 * the superclasses and declared field types of an allowed class.
 */
final class ValueReader extends FilteredInputStream {
  /** A serialization proxy adds a level to the stream, as does the class descriptor of a leaf. */
  private static final int MAX_DEPTH = 2 * WorkLimit.MAX_DEPTH + 10;

  private final DeserializationBudget budget;
  private final Set<Class<?>> declared = new HashSet<>();
  private final IdentityHashMap<Object, Long> expandedSizes = new IdentityHashMap<>();
  private final List<Object> keyed = new ArrayList<>();
  private final Queue<Slot> deferred = new ArrayDeque<>();

  private ValueReader(
      byte[] bytes, ClassLoader loader, TrustedClasses trusted, DeserializationBudget budget)
      throws IOException {
    super(bytes, loader, trusted, budget, MAX_DEPTH, WorkLimit.MAX_STEPS);
    this.budget = budget;
  }

  static Object deserialize(byte[] bytes, ClassLoader loader, TrustedClasses trusted)
      throws IOException, ClassNotFoundException {
    try (var in = new ValueReader(bytes, loader, trusted, new DeserializationBudget())) {
      Object value = in.readObject();
      while (!in.deferred.isEmpty()) {
        Slot slot = in.deferred.remove();
        slot.set(in.readObject());
        in.checkExpandedSize(slot.owner());
      }

      in.keyed.forEach(in::checkLookups);
      return value;
    }
  }

  void defer(Slot slot) {
    deferred.add(slot);
  }

  @Override
  void checkClass(Class<?> type) {
    if (SerialProxies.isProxy(type) || JdkValues.find(type) != null) {
      return;
    }

    // A class's own serialization proxy is usually nested in it.
    if (!declared.contains(type) && !declared.contains(type.getEnclosingClass())) {
      super.checkClass(type);
    }
    if (ValueWriter.hasSignature(type)) {
      declared.addAll(ObjectLayout.of(type).declaredTypes());
    }
  }

  @Override
  protected Class<?> resolveClass(ObjectStreamClass descriptor)
      throws IOException, ClassNotFoundException {
    Class<?> type = super.resolveClass(descriptor);
    Assert.isTrue(
        !ValueWriter.hasSignature(type) || ObjectLayout.of(type).signature().equals(readUTF()),
        () -> "the fields of " + type.getName() + " have changed");
    return type;
  }

  @Override
  protected Object resolveObject(Object value) throws IOException {
    if (value == null) {
      return null;
    }

    if (value instanceof Set || value instanceof Map) {
      keyed.add(value);
    }
    checkExpandedSize(value);
    return super.resolveObject(value);
  }

  /**
   * Counts a shared object once per reference. Unlike the budget, this covers the {@code hashCode}
   * methods of applications and libraries.
   */
  private void checkExpandedSize(Object value) {
    ObjectLayout layout = ObjectLayout.of(value.getClass());
    List<Object> parts = new ArrayList<>();
    layout.fields().forEach(field -> parts.add(ReflectionUtils.getField(field, value)));
    if (value instanceof Object[] array) {
      Collections.addAll(parts, array);
    } else if (value instanceof Optional<?> optional) {
      optional.ifPresent(parts::add);
    } else if (layout.opaque() && (value instanceof Collection || value instanceof Map)) {
      parts.addAll(JdkValues.contents(value));
    }

    if (!parts.isEmpty()) {
      long size = 1 + parts.stream().mapToLong(part -> expandedSizes.getOrDefault(part, 1L)).sum();
      WorkLimit.checkSize(size);
      expandedSizes.put(value, size);
    }
  }

  /** Runs on every read, because a copied hash table can be valid only in the JVM that wrote it. */
  private void checkLookups(Object container) {
    Set<?> keys = container instanceof Map<?, ?> map ? map.keySet() : (Set<?>) container;
    for (Object key : JdkValues.contents(keys)) {
      budget.checkDeadline();
      Assert.isTrue(
          keys.contains(key),
          () -> "a " + container.getClass().getName() + " would not find its own keys");
    }
  }
}

package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Limits the work of deserializing one session.
 *
 * <p>Sets hash their elements while they are read, and a few kilobytes of nested, shared sets take
 * years to hash. Each object is therefore charged its weight, the number of objects that its {@code
 * hashCode} can visit, before its container receives it. A deadline covers what remains, such as
 * hash collisions. The application's own {@code hashCode} methods count as one step.
 */
final class DeserializationBudget {
  private static final long MAX_WEIGHT = 50_000_000;
  private static final Duration MAX_TIME = Duration.ofSeconds(10);
  private static final String CYCLE = "a collection contains itself";
  private static final long IN_PROGRESS = -1;

  private record Hashing(boolean byContent, List<Field> fields) {}

  private static final ClassValue<Hashing> HASHING =
      new ClassValue<>() {
        @Override
        protected Hashing computeValue(Class<?> type) {
          Class<?> owner = ClassUtils.getMethod(type, "hashCode").getDeclaringClass();
          if (!type.isRecord() && !owner.getName().startsWith("org.springframework.")) {
            return new Hashing(owner.getName().startsWith("java.util."), List.of());
          }

          List<Field> fields = new ArrayList<>();
          ReflectionUtils.doWithFields(
              type,
              fields::add,
              field ->
                  (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0
                      && field.trySetAccessible());
          return new Hashing(true, fields);
        }
      };

  private final IdentityHashMap<Object, Long> weights = new IdentityHashMap<>();
  private final long started = System.nanoTime();
  private long spent;

  void checkDeadline() {
    Assert.isTrue(
        System.nanoTime() - started < MAX_TIME.toNanos(),
        () -> "deserialization takes more than " + MAX_TIME.toSeconds() + " seconds");
  }

  /** Charges for an object that has been read completely. */
  void charge(Object value) {
    checkDeadline();
    Long earlier = weights.remove(value);
    long weight = weigh(value);

    // If the object has grown, containers inside it were charged too little for referring to it.
    Assert.isTrue(earlier == null || weight <= earlier, CYCLE);
  }

  private long weigh(Object value) {
    if (value instanceof BigDecimal number) {
      return weigh(number.unscaledValue());
    } else if (value instanceof BigInteger number) {
      return 1L + number.bitLength() / Integer.SIZE;
    } else if (value instanceof BitSet bits) {
      return 1L + bits.length() / Long.SIZE;
    } else if (value == null
        || !(value instanceof Object[] || HASHING.get(value.getClass()).byContent())) {
      return 1;
    }

    Long known = weights.putIfAbsent(value, IN_PROGRESS);
    if (known != null) {
      Assert.isTrue(known != IN_PROGRESS, CYCLE);
      return known;
    }

    long weight = 1;
    weight +=
        switch (value) {
          case Map<?, ?> map -> spend(map.keySet()) + spend(map.values());
          case Collection<?> elements -> spend(elements);
          case Object[] elements -> spend(Arrays.asList(elements));
          case Map.Entry<?, ?> entry -> spend(Arrays.asList(entry.getKey(), entry.getValue()));
          default -> 0;
        };
    for (Field field : HASHING.get(value.getClass()).fields()) {
      weight += spendOn(ReflectionUtils.getField(field, value));
    }
    weights.put(value, weight);
    return weight;
  }

  private long spend(Collection<?> parts) {
    long weight = 0;
    for (Object part : parts) {
      weight += spendOn(part);
    }
    return weight;
  }

  private long spendOn(Object part) {
    long weight = weigh(part);
    spent += weight;
    Assert.isTrue(
        spent <= MAX_WEIGHT, "shared references expand to more than " + MAX_WEIGHT + " objects");
    return weight;
  }
}

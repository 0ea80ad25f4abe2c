package io.github.kvstore.client;

import java.lang.reflect.Field;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.BaseStream;

/**
 * Rejects the objects of one write that would not read back equal. An object is decoded again only
 * if its class has {@link BeanRisks}, so an ordinary class costs one lookup. Jackson adds the
 * object's path to the error.
 */
final class WriteCheck implements ObjectListener {
  private static final String MAPPING_REMEDY =
      "add getters and setters or @JsonProperty, or mark the field transient or @JsonIgnore";

  private final JacksonCodec codec;
  private final IdentityHashMap<Object, Set<Class<?>>> checkedSubclasses =
      new IdentityHashMap<>(2); // by owner

  WriteCheck(JacksonCodec codec) {
    this.codec = codec;
  }

  @Override
  public void onObject(Object value, int members, Supplier<List<Object>> owners) {
    BeanRisks risks = value == null ? null : codec.risksOf(value.getClass());
    if (risks == null) {
      return;
    }

    if (isWrapper(value)) {
      throw rejection(
          value, "would be stored without its content; pass the result of join() or toList()");
    }
    if (risks.mapping.written().isEmpty()) {
      checkEmptyObject(value, risks);
    }
    if (!risks.unmapped.isEmpty()) {
      Predicate<Object> isData = content -> !ObjectDifference.isOpaque(content);
      compare(value, select(risks.unmapped, value, isData), MAPPING_REMEDY);
    }
    if (members < risks.mapping.written().size()) {
      compare(
          value,
          select(risks.initialized(), value, ObjectDifference::isBlank),
          "the member is omitted but has another default, so use @JsonInclude(ALWAYS)");
    }
    if (risks.isSubclass) {
      checkDeclaredType(value, owners.get());
    }
  }

  /** Returns whether a value is a JDK wrapper whose getters show only its status. */
  private static boolean isWrapper(Object value) {
    return (value instanceof Future || value instanceof BaseStream || value instanceof Optional)
        && ObjectDifference.isFromJdk(value.getClass());
  }

  private void checkEmptyObject(Object value, BeanRisks risks) {
    if (value.getClass().isSynthetic()) {
      throw new IllegalArgumentException("a lambda would be stored as {}; pass its result");
    }
    if (risks.hasInaccessibleFields || (!risks.fields.isEmpty() && codec.readBack(value) == null)) {
      throw rejection(value, "would be stored without its fields; " + MAPPING_REMEDY);
    }
  }

  /** Checks the nearest enclosing bean, which may declare the value as its superclass. */
  private void checkDeclaredType(Object value, List<Object> owners) {
    for (Object owner : owners) {
      BeanRisks risks = codec.risksOf(owner.getClass());
      if (risks != null) {
        if (checkedSubclasses.computeIfAbsent(owner, _ -> new HashSet<>()).add(value.getClass())) {
          compare(
              owner,
              risks.fieldsWithSuperclassOf(value.getClass()),
              "it holds a subclass, so add @JsonTypeInfo to the base class or declare the subclass");
        }
        return;
      }
    }
  }

  private static List<Field> select(List<Field> fields, Object value, Predicate<Object> test) {
    return fields.isEmpty()
        ? fields
        : fields.stream().filter(it -> test.test(ObjectDifference.read(it, value))).toList();
  }

  private void compare(Object value, List<Field> fields, String remedy) {
    Object copy = fields.isEmpty() ? null : codec.readBack(value);
    if (copy == null) {
      return; // A class that cannot be read is only for writing, so its getters define its content.
    }

    for (Field field : fields) {
      String path =
          ObjectDifference.findLoss(
              ObjectDifference.read(field, value),
              ObjectDifference.read(field, copy),
              this::fieldsToKeep);
      if (path != null) {
        throw rejection(
            value, "would read back with another " + field.getName() + path + "; " + remedy);
      }
    }
  }

  private List<Field> fieldsToKeep(Class<?> type) {
    BeanRisks risks = codec.risksOf(type);
    return risks == null ? List.of() : risks.fields;
  }

  private static IllegalArgumentException rejection(Object value, String problem) {
    return new IllegalArgumentException("a " + value.getClass().getName() + " " + problem);
  }
}

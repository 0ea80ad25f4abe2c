package io.github.kvstore.client;

import java.lang.reflect.Field;
import java.lang.reflect.GenericArrayType;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.lang.reflect.WildcardType;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;

/** The fields of a class that may not read back, which are determined once for each class. */
final class BeanRisks {
  final BeanMapping mapping;

  /** The fields that must survive a write. */
  final List<Field> fields;

  /** The fields that are not written and read under one name. */
  final List<Field> unmapped;

  /** Whether the class has state that reflection cannot reach. */
  final boolean hasInaccessibleFields;

  /** Whether the class inherits from a class that a reader could create in its place. */
  final boolean isSubclass;

  private final Supplier<List<Field>> initialized;

  /** The supplier decodes an empty object, or returns null if that fails. */
  BeanRisks(Class<?> type, BeanMapping mapping, Supplier<Object> emptyInstance) {
    List<Field> state =
        ObjectDifference.stateFields(type).stream().filter(it -> !mapping.isExempt(it)).toList();
    this.mapping = mapping;
    this.fields = state.stream().filter(Field::trySetAccessible).toList();
    this.unmapped = fields.stream().filter(field -> !mapping.roundTrips(field)).toList();
    this.hasInaccessibleFields = fields.size() < state.size();
    this.isSubclass =
        Stream.<Class<?>>iterate(type.getSuperclass(), it -> it != null, Class::getSuperclass)
            .anyMatch(BeanRisks::isInstantiable);
    this.initialized = new Lazy<>(() -> nonBlankFields(type, emptyInstance.get()));
  }

  /** Returns the fields that an initializer sets when their member is missing. */
  List<Field> initialized() {
    return initialized.get();
  }

  private List<Field> nonBlankFields(Class<?> type, Object instance) {
    return fields.stream()
        .filter(field ->
            type.isInstance(instance)
                && !ObjectDifference.isBlank(ObjectDifference.read(field, instance)))
        .toList();
  }

  /** Returns the fields whose declared type, or its elements, are a superclass of this class. */
  List<Field> fieldsWithSuperclassOf(Class<?> subclass) {
    return fields.stream().filter(it -> hasSuperclassOf(it.getGenericType(), subclass)).toList();
  }

  private static boolean hasSuperclassOf(Type declared, Class<?> subclass) {
    return switch (declared) {
      case Class<?> array when array.isArray() -> hasSuperclassOf(array.componentType(), subclass);
      case Class<?> type ->
          type != subclass && type.isAssignableFrom(subclass) && isInstantiable(type);
      case ParameterizedType generic ->
          hasSuperclassOf(generic.getRawType(), subclass)
              || Stream.of(generic.getActualTypeArguments())
                  .anyMatch(argument -> hasSuperclassOf(argument, subclass));
      case WildcardType wildcard -> hasSuperclassOf(wildcard.getUpperBounds()[0], subclass);
      case GenericArrayType array -> hasSuperclassOf(array.getGenericComponentType(), subclass);
      default -> false; // A reader chooses the type of a type variable.
    };
  }

  private static boolean isInstantiable(Class<?> type) {
    return !Modifier.isAbstract(type.getModifiers()) && !ObjectDifference.isFromJdk(type);
  }
}

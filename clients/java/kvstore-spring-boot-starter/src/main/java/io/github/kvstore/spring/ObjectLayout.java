package io.github.kvstore.spring;

import java.io.Serializable;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.RecordComponent;
import java.lang.reflect.Type;
import java.lang.reflect.WildcardType;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ConcurrentReferenceHashMap;
import org.springframework.util.ReflectionUtils;

/**
 * The instance fields of a class, including inherited, final and transient ones.
 *
 * @param signature the names of the class and its fields, such as {@code shop.User(id,name)}
 * @param declaredTypes the class, its superclasses, and the classes in the declarations of the
 *     fields
 * @param constants the static final fields of the class, or around it, that can hold an instance
 * @param customForm whether application or library code writes the serialized form
 * @param opaque whether the class has more state, which is not accessible
 */
record ObjectLayout(
    List<Field> fields,
    String signature,
    Set<Class<?>> declaredTypes,
    List<Field> constants,
    boolean customForm,
    boolean opaque) {
  private static final Map<Class<?>, ObjectLayout> LAYOUTS = new ConcurrentReferenceHashMap<>();

  static ObjectLayout of(Class<?> type) {
    return LAYOUTS.computeIfAbsent(type, ObjectLayout::inspect);
  }

  static boolean isJdk(Class<?> type) {
    return type.getClassLoader() == null
        || type.getClassLoader().equals(ClassLoader.getPlatformClassLoader());
  }

  private static ObjectLayout inspect(Class<?> type) {
    List<Field> fields = new ArrayList<>();
    Set<Class<?>> declared = new HashSet<>();
    boolean opaque = type.isHidden() || (isJdk(type) && type != Object.class);
    boolean customForm = false;
    for (Class<?> owner = type; owner != null; owner = owner.getSuperclass()) {
      declared.add(owner);
      customForm |= !isJdk(owner) && writesCustomForm(owner);
      if (owner.getGenericSuperclass() instanceof ParameterizedType parent) {
        collect(parent, declared);
      }
      for (Field field : owner.getDeclaredFields()) {
        if (Modifier.isStatic(field.getModifiers()) || HibernateValues.isSessionState(field)) {
          continue;
        }
        if (!isJdk(owner) && field.trySetAccessible()) {
          fields.add(field);
          collect(field.getGenericType(), declared);
        } else {
          opaque = true;
        }
      }
    }

    if (type.isRecord()) {
      List<String> order =
          Arrays.stream(type.getRecordComponents()).map(RecordComponent::getName).toList();
      fields.sort(Comparator.comparingInt(field -> order.indexOf(field.getName())));
    } else {
      // Restore ids first, because the hash code of a child in a set may depend on its parent's id.
      fields.sort(
          Comparator.comparing((Field field) -> !BeanUtils.isSimpleValueType(field.getType()))
              .thenComparing(Field::getName));
    }

    String signature =
        fields.stream()
            .map(Field::getName)
            .collect(Collectors.joining(",", type.getName() + "(", ")"));
    return new ObjectLayout(fields, signature, declared, findConstants(type), customForm, opaque);
  }

  private static boolean writesCustomForm(Class<?> type) {
    return Serializable.class.isAssignableFrom(type)
        && Arrays.stream(type.getDeclaredMethods())
            .map(Method::getName)
            .anyMatch(Set.of("writeObject", "writeReplace", "writeExternal")::contains);
  }

  private static List<Field> findConstants(Class<?> type) {
    List<Field> constants = new ArrayList<>();
    for (Class<?> owner = type; owner != null && !isJdk(owner); owner = owner.getEnclosingClass()) {
      ReflectionUtils.doWithFields(
          owner,
          constants::add,
          field ->
              Modifier.isStatic(field.getModifiers())
                  && Modifier.isFinal(field.getModifiers())
                  && field.getType().isAssignableFrom(type)
                  && field.trySetAccessible());
    }
    return constants;
  }

  private static void collect(Type type, Set<Class<?>> classes) {
    if (type instanceof Class<?> plain) {
      classes.add(plain);
      collect(plain.getComponentType(), classes);
    } else if (type instanceof WildcardType wildcard) {
      collect(wildcard.getUpperBounds()[0], classes);
    } else if (type instanceof ParameterizedType generic) {
      collect(generic.getRawType(), classes);
      for (Type argument : generic.getActualTypeArguments()) {
        collect(argument, classes);
      }
    }
  }
}

package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.RecordComponent;
import java.lang.reflect.Type;
import java.lang.reflect.WildcardType;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ConcurrentReferenceHashMap;

/**
 * The instance fields of a class, including inherited, final and transient ones.
 *
 * @param signature the names of the class and its fields, such as {@code shop.User(id,name)}
 * @param declaredTypes the classes that occur in the declarations of the fields
 * @param container whether the class extends a JDK collection, whose contents follow the fields
 * @param opaque whether the class has more state, which is not accessible
 */
record ObjectLayout(
    List<Field> fields,
    String signature,
    Set<Class<?>> declaredTypes,
    boolean container,
    boolean opaque) {
  private static final Set<Class<?>> CONTAINERS =
      Set.of(
          ArrayList.class,
          LinkedList.class,
          HashSet.class,
          LinkedHashSet.class,
          HashMap.class,
          LinkedHashMap.class);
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
    Class<?> owner = type;
    for (; owner != null && !CONTAINERS.contains(owner); owner = owner.getSuperclass()) {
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
      fields.sort(Comparator.comparing(field -> order.indexOf(field.getName())));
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
    return new ObjectLayout(fields, signature, declared, owner != null, opaque);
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

package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.lang.reflect.GenericArrayType;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.lang.reflect.WildcardType;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import org.springframework.core.ResolvableType;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Names the type of a cached value, such as {@code shop.Page<shop.Product>}, and resolves such
 * names. Java erases type arguments, so they are inferred from the contents of the value's fields.
 */
final class ValueTypes {
  static final int MAX_DEPTH = 32;

  private static final List<String> JDK_TYPES =
      List.of(
          "java.lang.Object",
          "java.lang.String",
          "java.math",
          "java.net.URI",
          "java.sql.Date",
          "java.sql.Timestamp",
          "java.time",
          "java.util.Currency",
          "java.util.Date",
          "java.util.List",
          "java.util.Locale",
          "java.util.Map",
          "java.util.Optional",
          "java.util.Set",
          "java.util.UUID");

  /** The classes that JSON restores without type information. */
  private static final Set<Class<?>> JSON_SCALARS =
      Set.of(String.class, Boolean.class, Integer.class, Double.class);

  private final TrustedClasses trusted;
  private final ClassLoader loader;

  ValueTypes(Collection<String> trustedPackages, ClassLoader loader) {
    this.trusted = new TrustedClasses(JDK_TYPES, trustedPackages);
    this.loader = loader;
  }

  String nameOf(Object value) {
    return commonType(List.of(value), 0);
  }

  Type resolve(String name) throws ClassNotFoundException {
    // Each class declares how many arguments follow it, so the punctuation is only for people.
    return resolve(List.of(name.split("[<,>]+")).iterator(), 0).getType();
  }

  private ResolvableType resolve(Iterator<String> names, int depth) throws ClassNotFoundException {
    checkDepth(depth);
    Assert.isTrue(names.hasNext(), "a type argument is missing");
    // forName does not run static initializers.
    Class<?> type = ClassUtils.forName(names.next(), loader);
    trusted.check(type);
    var arguments = new ResolvableType[type.getTypeParameters().length];
    for (int i = 0; i < arguments.length; i++) {
      arguments[i] = resolve(names, depth + 1);
    }
    return arguments.length == 0
        ? ResolvableType.forClass(type)
        : ResolvableType.forClassWithGenerics(type, arguments);
  }

  static void checkDepth(int depth) {
    Assert.isTrue(
        depth <= MAX_DEPTH,
        "a cached value is cyclic, or nested more than " + MAX_DEPTH + " levels deep");
  }

  /**
   * Returns true if only the elements of a collection or map are stored. This applies to the
   * classes of the JDK and of libraries such as Hibernate, whereas the application's own classes
   * are preserved.
   */
  boolean isPlain(Object container) {
    return container.getClass().getName().startsWith("java.")
        || !trusted.contains(container.getClass());
  }

  private String commonType(List<?> values, int depth) {
    checkDepth(depth);
    Set<Class<?>> classes = new LinkedHashSet<>();
    values.forEach(value -> classes.add(classOf(value)));
    if (classes.size() != 1) {
      Assert.isTrue(
          JSON_SCALARS.containsAll(classes),
          () ->
              "cannot cache a generic class whose type argument mixes "
                  + classes
                  + "; use a class without type parameters");
      return Object.class.getName();
    }
    Class<?> type = classes.iterator().next();
    trusted.check(type);
    List<String> arguments = new ArrayList<>();
    for (int i = 0; i < type.getTypeParameters().length; i++) {
      List<Object> contents = new ArrayList<>();
      for (Object value : values) {
        contents.addAll(contents(value, type, i, depth));
      }
      arguments.add(commonType(contents, depth + 1));
    }
    return type.getTypeName()
        + (arguments.isEmpty() ? "" : "<" + String.join(",", arguments) + ">");
  }

  private Class<?> classOf(Object value) {
    if (value instanceof Enum<?> constant) {
      return constant.getDeclaringClass();
    }
    if (value instanceof ZoneId && !(value instanceof ZoneOffset)) {
      return ZoneId.class;
    }
    for (Class<?> type : List.of(List.class, Set.class, Map.class)) {
      if (type.isInstance(value) && isPlain(value)) {
        return type;
      }
    }
    return value.getClass();
  }

  /**
   * Returns the non-null objects in {@code value} that have the given type parameter of {@code
   * type}.
   */
  private static List<Object> contents(Object value, Class<?> type, int parameter, int depth) {
    checkDepth(depth);
    List<Object> contents = new ArrayList<>();
    if (value instanceof Collection<?> collection) {
      contents.addAll(collection);
    } else if (value instanceof Map<?, ?> map) {
      contents.addAll(parameter == 0 ? map.keySet() : map.values());
    } else if (value instanceof Optional<?> optional) {
      optional.ifPresent(contents::add);
    } else {
      Type variable = type.getTypeParameters()[parameter];
      for (Field field : type.getDeclaredFields()) {
        if (!Modifier.isStatic(field.getModifiers()) && field.trySetAccessible()) {
          collect(
              variable,
              field.getGenericType(),
              ReflectionUtils.getField(field, value),
              contents,
              depth);
        }
      }
      collect(variable, type.getGenericSuperclass(), value, contents, depth);
    }
    contents.removeIf(Objects::isNull);
    return contents;
  }

  /** Adds the parts of {@code value} at which {@code variable} occurs in its declared type. */
  private static void collect(
      Type variable, Type declared, Object value, List<Object> contents, int depth) {
    if (value == null) {
      return;
    }
    if (variable.equals(declared)) {
      contents.add(value);
    } else if (declared instanceof WildcardType wildcard) {
      collect(variable, wildcard.getUpperBounds()[0], value, contents, depth);
    } else if (declared instanceof GenericArrayType array) {
      for (Object element : (Object[]) value) {
        collect(variable, array.getGenericComponentType(), element, contents, depth);
      }
    } else if (declared instanceof ParameterizedType generic) {
      Type[] arguments = generic.getActualTypeArguments();
      for (int i = 0; i < arguments.length; i++) {
        for (Object part : contents(value, (Class<?>) generic.getRawType(), i, depth + 1)) {
          collect(variable, arguments[i], part, contents, depth);
        }
      }
    }
  }
}

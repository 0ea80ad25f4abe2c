package io.github.kvstore.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Recognizes the parts of Hibernate entities by name, because Hibernate is not a dependency. */
final class HibernateValues {
  static final String COLLECTIONS = "org.hibernate.collection.spi";

  private HibernateValues() {}

  /** Returns true for the fields that tie a collection to its session. A hit is detached. */
  static boolean isSessionState(Field field) {
    return Modifier.isTransient(field.getModifiers())
        && field.getDeclaringClass().getPackageName().equals(COLLECTIONS);
  }

  /** Rejects an object that loads its data on demand, because a detached copy could not. */
  static void rejectLazy(Object value) {
    Class<?> type = value.getClass();
    Assert.isTrue(
        !type.getName().contains("$HibernateProxy")
            && !type.getName().startsWith("org.hibernate.proxy."),
        "it is a Hibernate proxy; fetch the association in the query");

    if (type.getPackageName().equals(COLLECTIONS)) {
      Method loaded = ReflectionUtils.findMethod(type, "wasInitialized");
      Assert.isTrue(
          loaded == null || (boolean) ReflectionUtils.invokeMethod(loaded, value),
          "the lazy collection is not loaded; fetch it in the query");
    }
  }
}

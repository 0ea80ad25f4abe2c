package io.github.kvstore.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.AutoConfigurationPackages;

/** An allowlist of the classes that stored data may instantiate. */
final class TrustedClasses {
  /** JDK packages that are trusted without subpackages, which excludes reflection and proxies. */
  private static final Set<String> JDK_PACKAGES =
      Set.of(
          "java.lang",
          "java.math",
          "java.time",
          "java.time.chrono",
          "java.time.temporal",
          "java.time.zone",
          "java.util",
          "java.util.concurrent",
          "java.util.concurrent.atomic",
          "java.util.concurrent.locks");

  private static final List<String> JDK_TYPES =
      List.of(
          "java.net.URI",
          "java.sql.Date",
          "java.sql.Time",
          "java.sql.Timestamp",
          "sun.util.calendar.ZoneInfo");

  private final List<String> names;

  /** Each name is a class with its nested classes, or a package with its subpackages. */
  TrustedClasses(Collection<String> builtIn, Collection<String> configured) {
    names = Stream.of(JDK_TYPES, builtIn, configured).flatMap(Collection::stream).toList();
  }

  /** Returns the application's own packages and those that it has configured. */
  static List<String> packages(BeanFactory beans, KvProperties properties) {
    List<String> packages = new ArrayList<>(properties.trustedPackages());
    if (AutoConfigurationPackages.has(beans)) {
      packages.addAll(AutoConfigurationPackages.get(beans));
    }
    return packages;
  }

  boolean contains(Class<?> type) {
    // These have no deserialization code. An array's elements are checked individually.
    if (type.isArray() || type.isInterface() || Enum.class.isAssignableFrom(type)) {
      return true;
    }

    String name = type.getName();
    boolean standardException =
        Throwable.class.isAssignableFrom(type)
            && (name.startsWith("java.") || name.startsWith("org.springframework."));
    return standardException
        || JDK_PACKAGES.contains(type.getPackageName())
        || names.stream().anyMatch(trusted -> covers(trusted, name));
  }

  void check(Class<?> type) {
    if (!contains(type)) {
      throw new IllegalArgumentException(
          type.getTypeName()
              + " is not trusted; add the class or its package to kvstore.trusted-packages");
    }
  }

  private static boolean covers(String trusted, String name) {
    return name.startsWith(trusted)
        && (name.length() == trusted.length() || ".$".indexOf(name.charAt(trusted.length())) >= 0);
  }
}

package io.github.kvstore.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.AutoConfigurationPackages;
import org.springframework.util.ClassUtils;

/** An allowlist of the classes that stored data may instantiate. */
final class TrustedClasses {
  private final List<String> names;

  /** Each name is a class with its nested classes, or a package with its subpackages. */
  TrustedClasses(Collection<String> builtIn, Collection<String> configured) {
    names = Stream.concat(builtIn.stream(), configured.stream()).toList();
  }

  /** Returns the application's own packages and those that it has configured. */
  static List<String> packages(BeanFactory beans, KvProperties properties) {
    List<String> packages = new ArrayList<>(properties.trustedPackages());
    if (AutoConfigurationPackages.has(beans)) {
      packages.addAll(AutoConfigurationPackages.get(beans));
    }
    return packages;
  }

  /** Returns true if the class, or the element class of an array, is trusted. */
  boolean contains(Class<?> type) {
    if (type.isArray()) {
      return contains(type.getComponentType());
    }
    return ClassUtils.isPrimitiveOrWrapper(type)
        || names.stream().anyMatch(trusted -> covers(trusted, type.getName()));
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

package io.github.kvstore.spring;

import java.util.function.UnaryOperator;

/** Converts cache keys to text. Define a bean of this type to support more classes as keys. */
@FunctionalInterface
public interface KvCacheKeyConverter {
  /**
   * Returns the part of the kvstore key that follows the cache's prefix. The text must be the same
   * in every JVM, and differ for different keys. Long results are hashed.
   *
   * @param key the method's argument, or a {@code SimpleKey} if it has none or several
   */
  String convert(Object key);

  /** Returns the default converter. */
  static KvCacheKeyConverter standard() {
    return standard(UnaryOperator.identity());
  }

  /**
   * Returns the default converter with a function that can replace each argument and each element
   * of one, such as {@code part -> part instanceof User user ? user.getId() : part}.
   */
  static KvCacheKeyConverter standard(UnaryOperator<Object> substitute) {
    return new StandardKeyConverter(substitute);
  }
}

package io.github.kvstore.client;

import java.lang.reflect.Type;
import java.util.Objects;

/**
 * Wraps the value of any write, which then fails unless the value would read back equal. That
 * detects ignored and read-only properties, subclasses without type information, and numbers in
 * fields of the type {@code Object}. It cannot be nested in another value.
 *
 * <p>Objects are compared field by field, apart from transient fields, so they need no {@code
 * equals} method.
 */
public final class Strict {
  final Object value;
  final Type type;

  private Strict(Object value, Type type) {
    this.value = value;
    this.type = type;
  }

  /** Wraps a value that will be read as its own class. */
  public static Strict of(Object value) {
    return of(value, value == null ? Object.class : value.getClass());
  }

  /** Wraps a value that will be read as this type, which may be generic or a superclass. */
  public static Strict of(Object value, Type type) {
    return new Strict(value, Objects.requireNonNull(type, "type"));
  }
}

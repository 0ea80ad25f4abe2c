package io.github.kvstore.client;

import java.util.List;
import java.util.function.Supplier;

/** Receives each Java value that Jackson has written as a JSON object. */
@FunctionalInterface
interface ObjectListener {
  ObjectListener NONE = (value, members, owners) -> {};

  /**
   * Runs at the end of an object.
   *
   * @param value the Java value, or null if its serializer has not named it
   * @param members the number of written members, without a type id
   * @param owners supplies the enclosing values, innermost first; none if the object has a type id,
   *     because it then reads back as its own class wherever it is
   */
  void onObject(Object value, int members, Supplier<List<Object>> owners);
}

package io.github.kvstore.client;

import java.io.IOException;
import java.lang.reflect.Type;

/** Converts between objects and JSON text. Implementations must be thread-safe. */
public interface JsonCodec {
  /** Encodes a value, which may be null. */
  String encode(Object value) throws IOException;

  /** Decodes JSON text into an instance of the type. */
  Object decode(String json, Type type) throws IOException;
}

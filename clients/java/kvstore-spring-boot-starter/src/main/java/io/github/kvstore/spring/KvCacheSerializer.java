package io.github.kvstore.spring;

import java.io.IOException;

/**
 * Converts cached values to bytes. Define a bean of this type to replace the default format.
 *
 * <p>The cache deserializes each value before storing it, and skips the value if the copy differs.
 * Implementations must be thread-safe and must restrict the classes that they instantiate, because
 * {@code kvstore.trusted-packages} does not apply to them.
 */
public interface KvCacheSerializer {
  /** Serializes a value, which is never null. After an exception, the value is not cached. */
  byte[] serialize(Object value) throws IOException;

  /** Restores a value. An exception makes the lookup a miss. */
  Object deserialize(byte[] bytes) throws IOException, ClassNotFoundException;
}

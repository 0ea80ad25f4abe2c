package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.List;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.util.Assert;

/**
 * Converts between values and cache entries, and verifies that an entry restores its value.
 *
 * <p>An entry is {@code {"value": ...}} in the format of {@link ValueWriter}, or {@code {"bytes":
 * "base64"}} from a {@link KvCacheSerializer}. Release 0.3.0 treats both as a miss.
 */
final class CacheCodec {
  private static final int MAX_ENTRY_BYTES = 8 << 20;
  private static final JsonFactory JSON = new JsonFactory();

  private static final List<String> LIBRARY_TYPES =
      List.of(
          "java.lang.Object",
          HibernateValues.COLLECTIONS,
          "com.fasterxml.jackson.databind.node",
          "tools.jackson.databind.node",
          "org.springframework.data.domain",
          "org.springframework.data.web.PagedModel",
          "org.springframework.security.core.authority.SimpleGrantedAuthority",
          "org.springframework.security.core.userdetails.User",
          "org.springframework.util.LinkedMultiValueMap");

  private final TrustedClasses trusted;
  private final ClassLoader loader;
  private final KvCacheSerializer serializer;

  /** A null serializer selects the default format. */
  CacheCodec(Collection<String> trustedPackages, ClassLoader loader, KvCacheSerializer serializer) {
    this.trusted = new TrustedClasses(LIBRARY_TYPES, trustedPackages);
    this.loader = loader;
    this.serializer = serializer;
  }

  /** Returns true for an entry of release 0.3.0, whose mapper may have dropped or altered data. */
  static boolean isLegacy(String text) {
    return text.startsWith("[") || text.equals("null");
  }

  /** Returns the entry for a value, or throws with the reason why the value cannot be cached. */
  String encode(Object value) throws IOException {
    try {
      String text = write(value);
      StateComparison.check(value, decode(text));
      return text;
    } catch (RuntimeException | LinkageError | StackOverflowError e) {
      throw failure(e);
    }
  }

  Object decode(String text) throws IOException {
    try (JsonParser in = JSON.createParser(text)) {
      in.nextToken();
      String format = in.nextFieldName();
      in.nextToken();

      Object value;
      if ("value".equals(format) && (serializer == null || in.hasToken(JsonToken.VALUE_NULL))) {
        value = new ValueReader(in, trusted, loader).read(0);
      } else {
        Assert.isTrue("bytes".equals(format) && serializer != null, "another serializer wrote it");
        value = serializer.deserialize(in.getBinaryValue());
      }

      Assert.isTrue(in.nextToken() == JsonToken.END_OBJECT, "expected the end of the entry");
      return value;
    } catch (ReflectiveOperationException
        | RuntimeException
        | LinkageError
        | StackOverflowError e) {
      // The stack overflows if a class's hashCode follows a cycle.
      throw failure(e);
    }
  }

  private String write(Object value) throws IOException {
    var bytes =
        new ByteArrayOutputStream() {
          @Override
          public synchronized void write(byte[] data, int offset, int length) {
            Assert.isTrue(
                length <= MAX_ENTRY_BYTES - size(),
                "it is larger than " + MAX_ENTRY_BYTES + " bytes");
            super.write(data, offset, length);
          }
        };

    try (JsonGenerator out = JSON.createGenerator(bytes)) {
      out.writeStartObject();
      if (serializer == null || value == null) {
        out.writeFieldName("value");
        new ValueWriter(out).write(value, 0);
      } else {
        out.writeBinaryField("bytes", serializer.serialize(value));
      }
      out.writeEndObject();
    }
    return bytes.toString(StandardCharsets.UTF_8);
  }

  private static IOException failure(Throwable error) {
    String reason =
        error instanceof IllegalArgumentException
            ? error.getMessage()
            : NestedExceptionUtils.getMostSpecificCause(error).toString();
    return new IOException(reason, error);
  }
}

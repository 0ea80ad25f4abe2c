package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.List;
import java.util.regex.Pattern;
import java.util.zip.DeflaterOutputStream;
import java.util.zip.InflaterInputStream;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.util.Assert;

/**
 * Converts between values and cache entries, and verifies that an entry restores its value.
 *
 * <p>An entry is {@code {"java": "base64"}} with the zlib-compressed output of {@link ValueWriter},
 * {@code {"bytes": "base64"}} from a {@link KvCacheSerializer}, or {@code {"value": ...}} with a
 * string or null. Release 0.4.0 treats the first as a miss, and release 0.3.0 all three.
 */
final class CacheCodec {
  private static final int MAX_ENTRY_BYTES = 8 << 20;
  private static final JsonFactory JSON = new JsonFactory();
  private static final Pattern LEGACY = Pattern.compile("\\[|null$|\\{\"value\":[^n\"]");

  private static final List<String> LIBRARY_TYPES =
      List.of(
          "java.util.regex.Pattern",
          HibernateValues.COLLECTIONS,
          "com.fasterxml.jackson.databind.node",
          "tools.jackson.databind.node",
          "org.springframework.data.domain",
          "org.springframework.data.web.PagedModel",
          "org.springframework.security.core.authority.SimpleGrantedAuthority",
          "org.springframework.security.core.userdetails.User",
          "org.springframework.util.LinkedCaseInsensitiveMap",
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

  /** Returns true for the formats of releases 0.3.0 and 0.4.0, which may have altered the value. */
  static boolean isLegacy(String text) {
    return LEGACY.matcher(text).lookingAt();
  }

  /** Returns the entry for a value, or throws with the reason why the value cannot be cached. */
  String encode(Object value) throws IOException {
    try {
      return encode(value, false);
    } catch (IOException e) {
      if (serializer != null) {
        throw e;
      }
      // The stream does not report back references, so a cycle shows only as a faulty copy.
      return encode(value, true);
    }
  }

  private String encode(Object value, boolean breakCycles) throws IOException {
    try {
      String text = write(value, breakCycles);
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
        Assert.isTrue(
            in.hasToken(JsonToken.VALUE_NULL) || in.hasToken(JsonToken.VALUE_STRING),
            "an earlier release wrote it");
        value = in.getValueAsString();
      } else if ("java".equals(format) && serializer == null) {
        value = ValueReader.deserialize(inflate(in.getBinaryValue()), loader, trusted);
      } else {
        Assert.isTrue("bytes".equals(format) && serializer != null, "another serializer wrote it");
        value = serializer.deserialize(in.getBinaryValue());
      }

      Assert.isTrue(in.nextToken() == JsonToken.END_OBJECT, "expected the end of the entry");
      return value;
    } catch (IOException
        | ClassNotFoundException
        | RuntimeException
        | LinkageError
        | StackOverflowError e) {
      // The stack overflows if a class's hashCode follows a cycle.
      throw failure(e);
    }
  }

  private String write(Object value, boolean breakCycles) throws IOException {
    var bytes = boundedBuffer();
    try (JsonGenerator out = JSON.createGenerator(bytes)) {
      out.writeStartObject();
      if (value == null || (serializer == null && value instanceof String)) {
        out.writeStringField("value", (String) value);
      } else if (serializer == null) {
        var stream = boundedBuffer();
        ValueWriter.serialize(value, stream, breakCycles);
        out.writeBinaryField("java", deflate(stream.toByteArray()));
      } else {
        out.writeBinaryField("bytes", serializer.serialize(value));
      }
      out.writeEndObject();
    }
    return bytes.toString(StandardCharsets.UTF_8);
  }

  /** Java serialization is verbose, and an entry must fit the cluster's value size limit. */
  static byte[] deflate(byte[] stream) throws IOException {
    var bytes = new ByteArrayOutputStream();
    try (var out = new DeflaterOutputStream(bytes)) {
      out.write(stream);
    }
    return bytes.toByteArray();
  }

  static byte[] inflate(byte[] compressed) throws IOException {
    var bytes = boundedBuffer();
    try (var in = new InflaterInputStream(new ByteArrayInputStream(compressed))) {
      in.transferTo(bytes);
    }
    return bytes.toByteArray();
  }

  private static ByteArrayOutputStream boundedBuffer() {
    return new ByteArrayOutputStream() {
      @Override
      public synchronized void write(byte[] data, int offset, int length) {
        Assert.isTrue(
            length <= MAX_ENTRY_BYTES - size(), "it is larger than " + MAX_ENTRY_BYTES + " bytes");
        super.write(data, offset, length);
      }
    };
  }

  private static IOException failure(Throwable error) {
    Throwable cause =
        error instanceof IllegalArgumentException
            ? error
            : NestedExceptionUtils.getMostSpecificCause(error);
    if (cause instanceof StackOverflowError) {
      return new IOException("it is cyclic, or nested too deeply", error);
    }
    return new IOException(
        cause instanceof IllegalArgumentException ? cause.getMessage() : cause.toString(), error);
  }
}

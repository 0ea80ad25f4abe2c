package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Map;

/** Adds validation and {@link JsonText} to the application's codec. */
record Json(JsonCodec codec) {
  interface Encoder {
    String encode(Object value) throws IOException;
  }

  String encode(Object value) {
    return encode(value, codec::encode);
  }

  String encode(Object value, Encoder encoder) {
    String text;
    try {
      text = value instanceof JsonText encoded ? encoded.text() : encoder.encode(value);
    } catch (IOException | RuntimeException e) {
      KvException error =
          Errors.invalid("INVALID_JSON", "cannot encode the value as JSON: " + e.getMessage());
      error.initCause(e);
      throw error;
    }
    return Checks.text("INVALID_JSON", "the JSON text", text);
  }

  /** Decodes a stored value. A projection fails unless the type keeps one of its members. */
  Object decodeValue(String text, Type type) throws IOException {
    Object value = codec.decode(text, type);
    // The server writes projections without white space, so the first name rules out most texts.
    boolean mayBeProjection = text.startsWith("{\"/") || text.startsWith("{\"\"");
    if (mayBeProjection && Documents.hasOnlyPointers(text) && hasOnlyDefaults(value, type)) {
      throw new IOException(
          "it is a projection from withFields, so the type would only have defaults; name its"
              + " properties after the JSON Pointers");
    }
    return value;
  }

  private boolean hasOnlyDefaults(Object value, Type type) {
    try {
      // A generated default differs even between two empty objects.
      Object empty = codec.decode("{}", type);
      String path = ObjectDifference.find(value, empty);
      return (path == null || path.equals(ObjectDifference.find(codec.decode("{}", type), empty)))
          && Documents.lacksPointers(codec.encode(value));
    } catch (IOException | RuntimeException e) {
      return false; // The type requires one of the members, or is only for reading.
    }
  }

  /**
   * Like {@link #decodeValue}, but fails unless the result holds all of the text, and only that.
   */
  Object decodeStrictly(String text, Type type) throws IOException {
    Object value = decodeValue(text, type);
    Documents.Loss loss = Documents.findLoss(text, codec.encode(value));
    if (loss != null) {
      throw new IOException("at \"" + loss.pointer() + "\", " + loss.problem());
    }

    String path = ObjectDifference.find(value, codec.decode(text, type));
    if (path != null) {
      throw new IOException("value" + path + " is missing, and its default differs on each read");
    }
    return value;
  }

  /** Decodes a result that belongs to no key, or throws {@link DecodingException}. */
  @SuppressWarnings("unchecked") // Class.cast would reject the boxed value of a primitive type.
  <T> T decode(String what, String text, Class<T> type) {
    return (T) decode(what, text, (Type) type);
  }

  Object decode(String what, String text, Type type) {
    try {
      return codec.decode(text, type);
    } catch (IOException | RuntimeException e) {
      String message = what + " is not a valid " + type.getTypeName() + ": " + e.getMessage();
      var error = new DecodingException(Code.INVALID_ARGUMENT, "INVALID_VALUE", message, Map.of());
      error.initCause(e);
      throw error;
    }
  }
}

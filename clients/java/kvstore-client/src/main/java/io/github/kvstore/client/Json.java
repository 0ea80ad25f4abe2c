package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.io.IOException;
import java.util.Map;

/** Adds validation and {@link JsonText} to the application's codec. */
record Json(JsonCodec codec) {
  String encode(Object value) {
    String text;
    try {
      text = value instanceof JsonText encoded ? encoded.text() : codec.encode(value);
    } catch (IOException | RuntimeException e) {
      KvException error =
          Errors.invalid("INVALID_JSON", "cannot encode the value as JSON: " + e.getMessage());
      error.initCause(e);
      throw error;
    }
    return Checks.text("INVALID_JSON", "the JSON text", text);
  }

  /** Decodes a result that belongs to no key, or throws {@link DecodingException}. */
  @SuppressWarnings("unchecked") // Class.cast would reject the boxed value of a primitive type.
  <T> T decode(String what, String text, Class<T> type) {
    try {
      return (T) codec.decode(text, type);
    } catch (IOException | RuntimeException e) {
      String message = what + " is not a valid " + type.getTypeName() + ": " + e.getMessage();
      var error = new DecodingException(Code.INVALID_ARGUMENT, "INVALID_VALUE", message, Map.of());
      error.initCause(e);
      throw error;
    }
  }
}

package io.github.kvstore.client;

import java.io.IOException;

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
}

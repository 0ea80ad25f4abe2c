package io.github.kvstore.spring;

import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;

/** Maps cache keys and session ids to kvstore keys that are the same in every JVM. */
final class Keys {
  private static final int MAX_READABLE_LENGTH = 512;

  private Keys() {}

  /** Hashes text that is too long for a key. */
  static String shorten(String text) {
    return text.length() <= MAX_READABLE_LENGTH ? text : "sha256=" + sha256(text);
  }

  /** Escapes all punctuation that has a meaning in keys, and surrogates, which may be unpaired. */
  static String escape(String text) {
    var escaped = new StringBuilder();
    for (int i = 0; i < text.length(); i++) {
      char c = text.charAt(i);
      if (Character.isSurrogate(c)) {
        escaped.append("%u").append(HexFormat.of().toHexDigits(c));
      } else if (c < ' ' || "%/,()=".indexOf(c) >= 0) {
        escaped.append('%').append(HexFormat.of().toHexDigits((byte) c));
      } else {
        escaped.append(c);
      }
    }
    return escaped.toString();
  }

  static String sha256(String text) {
    try {
      return HexFormat.of()
          .formatHex(
              MessageDigest.getInstance("SHA-256").digest(text.getBytes(StandardCharsets.UTF_8)));
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException("this JVM lacks SHA-256", e);
    }
  }
}

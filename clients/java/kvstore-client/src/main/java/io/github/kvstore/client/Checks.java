package io.github.kvstore.client;

import java.security.SecureRandom;
import java.time.Duration;
import java.time.Instant;
import java.util.HexFormat;
import java.util.Objects;

/** Validates arguments that protobuf would otherwise alter silently. The server checks the rest. */
final class Checks {
  private static final Instant MAX_TIME = Instant.ofEpochMilli(Long.MAX_VALUE);
  static final Duration MAX_TTL = Duration.ofSeconds(0xffff_ffffL);

  /** Longer timeouts are clamped, so that nanosecond arithmetic cannot overflow. */
  private static final Duration MAX_TIMEOUT = Duration.ofDays(36_500);

  private static final SecureRandom RANDOM = new SecureRandom();

  private Checks() {}

  static String key(String key) {
    return text("INVALID_KEY", "the key", key);
  }

  static String prefix(String prefix) {
    return text("INVALID_KEY", "the prefix", prefix);
  }

  static String pattern(String pattern) {
    if (text("INVALID_REQUEST", "the pattern", pattern).isEmpty()) {
      throw Errors.invalid(
          "INVALID_REQUEST", "the pattern is empty; it needs a wildcard, as in tenants/*/orders/");
    }
    return pattern;
  }

  static String comment(String comment) {
    return text("INVALID_REQUEST", "the comment", comment);
  }

  static long unixMillis(Instant time) {
    if (time.isBefore(Instant.EPOCH) || time.isAfter(MAX_TIME)) {
      throw Errors.invalid(
          "INVALID_REQUEST", "the time is " + time + "; it must be from 1970 to " + MAX_TIME);
    }
    return time.toEpochMilli();
  }

  static String pointer(String pointer) {
    return text("INVALID_POINTER", "the pointer", pointer);
  }

  /** Rejects unpaired surrogates, which protobuf would replace with question marks. */
  static String text(String reason, String what, String text) {
    Objects.requireNonNull(text, what);
    for (int index = 0; index < text.length(); index++) {
      if (Character.isSurrogate(text.charAt(index))) {
        if (Character.isBmpCodePoint(text.codePointAt(index))) {
          throw Errors.invalid(reason, what + " has an unpaired surrogate at index " + index);
        }
        index++;
      }
    }
    return text;
  }

  /** Rounds a TTL up to seconds, as an unsigned integer. */
  static int ttlSeconds(Duration ttl) {
    if (ttl.isNegative() || ttl.isZero() || ttl.compareTo(MAX_TTL) > 0) {
      throw Errors.invalid(
          "INVALID_TTL",
          "the TTL is " + ttl + "; it must be above 0 and at most " + MAX_TTL.toSeconds() + " s");
    }
    return (int) ttl.plusNanos(999_999_999).toSeconds();
  }

  /** Like {@link #ttlSeconds}, for a duration that may be zero. */
  static int seconds(String what, Duration duration) {
    if (duration.isNegative() || duration.compareTo(MAX_TTL) > 0) {
      throw Errors.invalid(
          "INVALID_OPTION",
          what + " is " + duration + "; it must be from 0 to " + MAX_TTL.toSeconds() + " s");
    }
    return duration.isZero() ? 0 : ttlSeconds(duration);
  }

  static Duration timeout(Duration timeout) {
    if (timeout.isNegative() || timeout.isZero()) {
      throw Errors.invalid("INVALID_OPTION", "the timeout is " + timeout + "; it must be above 0");
    }
    return timeout.compareTo(MAX_TIMEOUT) > 0 ? MAX_TIMEOUT : timeout;
  }

  static long version(long version) {
    if (version < 0) {
      throw Errors.invalid(
          "INVALID_OPTION", "the version is " + version + "; it must be at least 0");
    }
    return version;
  }

  static long limit(String what, long limit) {
    if (limit < 1) {
      throw Errors.invalid("INVALID_LIMIT", what + " is " + limit + "; it must be at least 1");
    }
    return limit;
  }

  /** Returns the given request id, or 128 random bits if the id is null. */
  static String requestId(String given) {
    if (given != null) {
      return text("INVALID_REQUEST_ID", "the request id", given);
    }
    byte[] bits = new byte[16];
    RANDOM.nextBytes(bits);
    return HexFormat.of().formatHex(bits);
  }
}

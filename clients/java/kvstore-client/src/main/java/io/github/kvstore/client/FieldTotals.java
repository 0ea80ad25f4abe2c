package io.github.kvstore.client;

import java.math.BigDecimal;
import java.util.Optional;

/**
 * The totals of one field in one group. A field of {@link AggregateOptions#withAsTime} has only
 * times, and any other field has only numbers. If {@link #count} is 0, all but the sum are empty.
 */
public final class FieldTotals {
  private final io.github.kvstore.v1.FieldTotals message;
  private final Json json;

  FieldTotals(io.github.kvstore.v1.FieldTotals message, Json json) {
    this.message = message;
    this.json = json;
  }

  /** Returns the number of values in the totals. */
  public long count() {
    return message.getCount();
  }

  /** Returns the number of documents in which the field is missing or has another type. */
  public long skipped() {
    return message.getSkipped();
  }

  /** Returns the exact sum, which is 0 without values. */
  public Optional<BigDecimal> sum() {
    return number(message.getSum());
  }

  /** Returns the least number. */
  public Optional<BigDecimal> min() {
    return number(message.getMin());
  }

  /** Returns the greatest number. */
  public Optional<BigDecimal> max() {
    return number(message.getMax());
  }

  /** Returns the average, with up to 34 significant digits. */
  public Optional<BigDecimal> average() {
    return number(message.getAverage());
  }

  /** Returns the earliest time, as its stored RFC 3339 string. */
  public Optional<String> earliest() {
    return time(message.getMin());
  }

  /** Returns the latest time, as its stored RFC 3339 string. */
  public Optional<String> latest() {
    return time(message.getMax());
  }

  private static Optional<BigDecimal> number(String text) {
    return text.isEmpty() || isTime(text) ? Optional.empty() : Optional.of(new BigDecimal(text));
  }

  /** A time stays a string, because {@code Instant} lacks leap seconds and longer fractions. */
  private Optional<String> time(String text) {
    return isTime(text)
        ? Optional.of(json.decode("the time", text, String.class))
        : Optional.empty();
  }

  private static boolean isTime(String text) {
    return text.startsWith("\"");
  }

  @Override
  public String toString() {
    return "FieldTotals[count=%s, skipped=%s, sum=%s, min=%s, max=%s, average=%s]"
        .formatted(
            count(),
            skipped(),
            message.getSum(),
            message.getMin(),
            message.getMax(),
            message.getAverage());
  }
}

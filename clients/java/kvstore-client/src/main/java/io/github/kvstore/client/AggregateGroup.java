package io.github.kvstore.client;

import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;

/** The totals of the documents that share a value. */
public final class AggregateGroup {
  private final io.github.kvstore.v1.AggregateGroup message;
  private final Json json;

  AggregateGroup(io.github.kvstore.v1.AggregateGroup message, Json json) {
    this.message = message;
    this.json = json;
  }

  /**
   * Returns the part at {@link AggregateOptions#withGroupBy} as JSON text. It is empty for the
   * documents that lack the part, and without that option.
   */
  public Optional<String> text() {
    return message.hasValue() ? Optional.of(message.getValue()) : Optional.empty();
  }

  /** Decodes {@link #text}, or throws {@link DecodingException}. JSON null is empty too. */
  public <T> Optional<T> value(Class<T> type) {
    return text().map(text -> json.decode("the group's value", text, type));
  }

  /** Returns the number of documents. */
  public long count() {
    return message.getCount();
  }

  /** Returns the totals of each requested JSON Pointer. */
  public Map<String, FieldTotals> fields() {
    var fields = new LinkedHashMap<String, FieldTotals>();
    for (var totals : message.getFieldsList()) {
      fields.put(totals.getPointer(), new FieldTotals(totals, json));
    }
    return Collections.unmodifiableMap(fields);
  }

  @Override
  public String toString() {
    return "AggregateGroup[text=%s, count=%s, fields=%s]".formatted(text(), count(), fields());
  }
}

package io.github.kvstore.client;

import io.github.kvstore.v1.Item;
import java.time.Instant;
import java.util.Optional;

/**
 * A change to one key in a feed.
 *
 * @param kind {@code PUT}, {@code DELETED} or {@code EXPIRED}
 * @param key the key
 * @param version the version of the write, the delete or the expired value
 * @param entry the new entry for a put, and otherwise empty
 * @param time the commit time, which is the same for all changes of a transaction; empty for a key
 *     of the current contents
 */
public record FeedChange(
    Change.Kind kind, String key, long version, Optional<Entry> entry, Optional<Instant> time) {
  static FeedChange of(io.github.kvstore.v1.FeedChange change, Json json) {
    Change.Kind kind = WatchCursor.kindOf(change.getKindValue());
    Item item = change.getItem();
    return new FeedChange(
        kind,
        item.getKey(),
        item.getVersion(),
        kind == Change.Kind.PUT ? Optional.of(new Entry(item, json)) : Optional.empty(),
        change.getTimeMs() == 0
            ? Optional.empty()
            : Optional.of(Instant.ofEpochMilli(change.getTimeMs())));
  }

  /**
   * Decodes the document of a put, or throws {@link DecodingException}. The result is empty for
   * other kinds and for JSON null.
   */
  public <T> Optional<T> value(Class<T> type) {
    return entry.map(stored -> stored.value(type));
  }
}

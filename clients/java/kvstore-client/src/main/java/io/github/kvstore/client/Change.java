package io.github.kvstore.client;

import java.util.Map;
import java.util.Optional;

/**
 * An event from a watch.
 *
 * @param kind what happened
 * @param key the key; empty for {@link Kind#RESET} and {@link Kind#PROGRESS}
 * @param version the version of the write, the delete or the expired value
 * @param entry the new entry for {@link Kind#PUT}, and otherwise empty
 * @param token the position for {@link WatchOptions#withResume}; empty until the initial state is
 *     complete
 */
public record Change(Kind kind, String key, long version, Optional<Entry> entry, String token) {
  /** The kind of a change. */
  public enum Kind {
    /** A value was stored, or is part of the current state. */
    PUT,
    /** The key was deleted. */
    DELETED,
    /** The key's TTL or lease expired. */
    EXPIRED,
    /** A value was stored that fails the filter. A cache must drop the key. */
    UNMATCHED,
    /** All cached keys must be discarded. The current state follows. */
    RESET,
    /** All earlier changes have been delivered. Requires {@link WatchOptions#withProgress}. */
    PROGRESS
  }

  /**
   * Decodes the document of a put, or throws {@link DecodingException}. The result is empty for
   * other kinds and for JSON null.
   */
  public <T> Optional<T> value(Class<T> type) {
    return entry.map(stored -> stored.value(type));
  }

  /** Applies this change to a local copy of the watched keys. */
  public void applyTo(Map<String, Entry> mirror) {
    switch (kind) {
      case PUT -> mirror.put(key, entry.orElseThrow());
      case DELETED, EXPIRED, UNMATCHED -> mirror.remove(key);
      case RESET -> mirror.clear();
      case PROGRESS -> {}
    }
  }
}

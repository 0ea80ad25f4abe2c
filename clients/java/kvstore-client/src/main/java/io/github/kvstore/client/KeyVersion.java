package io.github.kvstore.client;

import io.github.kvstore.v1.Item;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalLong;

/** One change of a key. */
public final class KeyVersion {
  private final io.github.kvstore.v1.KeyVersion message;
  private final Json json;

  KeyVersion(io.github.kvstore.v1.KeyVersion message, Json json) {
    this.message = message;
    this.json = json;
  }

  /** Returns the key. */
  public String key() {
    return message.getKey();
  }

  /** Returns the version, which orders the key's changes. A removal has a version too. */
  public long version() {
    return message.getVersion();
  }

  /** Returns what the change stored, with the TTL that it had then, unless it removed the key. */
  public Optional<Entry> entry() {
    return message.getDeleted() ? Optional.empty() : Optional.of(new Entry(item().build(), json));
  }

  /**
   * Returns the entry of a past read, whose lifetime is that of the last touch, if there was one.
   */
  Entry pastEntry() {
    Item.Builder item = item();
    if (message.hasTouchedTtl()) {
      item.clearTtl().clearLease();
    }
    if (message.getTouchedTtl() != 0) {
      item.setTtl(message.getTouchedTtl());
    }
    return new Entry(item.build(), json);
  }

  private Item.Builder item() {
    var item = Item.newBuilder().setKey(key()).setVersion(version());
    if (message.hasValue()) {
      item.setValue(message.getValue());
    }
    if (message.hasRaw()) {
      item.setRaw(message.getRaw());
    }
    if (message.hasTtl()) {
      item.setTtl(message.getTtl());
    }
    if (message.hasLease()) {
      item.setLease(message.getLease());
    }
    return item;
  }

  /**
   * Returns the TTL that the last touch gave the value, or zero if it made the value permanent. The
   * result is empty if the value was not touched.
   */
  public Optional<Duration> touchedTtl() {
    return message.hasTouchedTtl()
        ? Optional.of(LeaseCalls.seconds(message.getTouchedTtl()))
        : Optional.empty();
  }

  /** Returns the operation. */
  public HistoryOperation operation() {
    return HistoryOperation.of(message.getOperation());
  }

  /** Returns the time of the change. A transaction has one time. */
  public Instant time() {
    return Instant.ofEpochMilli(message.getTimeMs());
  }

  /** Returns the authenticated user, or "" if no authenticated user made the change. */
  public String user() {
    return message.getUser();
  }

  /** Returns the write's comment, or "". */
  public String comment() {
    return message.getComment();
  }

  /** Returns the version before this one, if the history has it. */
  public OptionalLong previousVersion() {
    return message.hasPreviousVersion()
        ? OptionalLong.of(message.getPreviousVersion())
        : OptionalLong.empty();
  }

  /** Returns the version that a rollback of one key has restored. */
  public OptionalLong restoredVersion() {
    return message.hasRestoredVersion()
        ? OptionalLong.of(message.getRestoredVersion())
        : OptionalLong.empty();
  }

  /** Returns whether the versions before this one were trimmed or purged. */
  public boolean truncated() {
    return message.getTruncated();
  }

  @Override
  public String toString() {
    return "KeyVersion[key=%s, version=%s, operation=%s, time=%s, user=%s]"
        .formatted(key(), version(), operation(), time(), user());
  }
}

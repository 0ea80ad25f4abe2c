package io.github.kvstore.client;

import com.google.protobuf.ByteString;
import java.util.Optional;
import java.util.function.BiConsumer;

/** A condition on one key in a {@link Txn}. */
public final class Condition {
  private final String key;
  private final BiConsumer<io.github.kvstore.v1.Condition.Builder, Json> test;

  /** The entry of {@link #unchanged}, which a put of its key updates, or null. */
  final Entry entry;

  private Condition(String key, BiConsumer<io.github.kvstore.v1.Condition.Builder, Json> test) {
    this(key, null, test);
  }

  private Condition(
      String key, Entry entry, BiConsumer<io.github.kvstore.v1.Condition.Builder, Json> test) {
    this.key = Checks.key(key);
    this.entry = entry;
    this.test = test;
  }

  /** The key exists. */
  public static Condition exists(String key) {
    return new Condition(key, (condition, json) -> condition.setExists(true));
  }

  /** The key does not exist. */
  public static Condition absent(String key) {
    return new Condition(key, (condition, json) -> condition.setExists(false));
  }

  /** The key has this version, where 0 means that the key does not exist. */
  public static Condition version(String key, long version) {
    Checks.version(version);
    return new Condition(key, (condition, json) -> condition.setVersion(version));
  }

  /**
   * The key is as a get returned it: with the entry's version, or still missing. As with {@link
   * PutOptions#ifUnchanged}, a put of the key then keeps the members that the read's type does not
   * know.
   */
  public static Condition unchanged(String key, Optional<Entry> entry) {
    long version = ExpectedVersion.of(entry).forKey(key);
    return new Condition(
        key, entry.orElse(null), (condition, json) -> condition.setVersion(version));
  }

  /** The key holds this JSON text, byte for byte. */
  public static Condition text(String key, String text) {
    Checks.text("INVALID_JSON", "the JSON text", text);
    return new Condition(key, (condition, json) -> condition.setValue(text));
  }

  /** The key holds these bytes. */
  public static Condition raw(String key, byte[] bytes) {
    ByteString copy = ByteString.copyFrom(bytes);
    return new Condition(key, (condition, json) -> condition.setRaw(copy));
  }

  /** The key's document passes the test. */
  public static Condition field(String key, FieldTest test) {
    return new Condition(key, (condition, json) -> condition.setField(test.toProto(json)));
  }

  /** The key exists and is attached to this lease. */
  public static Condition lease(String key, long lease) {
    return new Condition(key, (condition, json) -> condition.setLease(lease));
  }

  io.github.kvstore.v1.Condition toProto(Json json) {
    var condition = io.github.kvstore.v1.Condition.newBuilder().setKey(key);
    test.accept(condition, json);
    return condition.build();
  }
}

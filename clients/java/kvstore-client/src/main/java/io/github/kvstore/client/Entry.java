package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.kvstore.v1.Item;
import io.grpc.Status.Code;
import java.io.IOException;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.stream.Stream;

/**
 * A key with its value, which is JSON, raw bytes, or missing after a keys-only read. An entry is
 * thread-safe. It remembers the types that it was decoded as, for {@link PutOptions#ifUnchanged}.
 */
public final class Entry {
  private final Item item;
  private final Json json;
  private volatile List<Type> readTypes;

  Entry(Item item, Json json) {
    this(item, json, List.of());
  }

  Entry(Item item, Json json, List<Type> readTypes) {
    this.item = item;
    this.json = json;
    this.readTypes = readTypes;
  }

  /** Returns the key. */
  public String key() {
    return item.getKey();
  }

  /** Returns the version of the write that stored the value. */
  public long version() {
    return item.getVersion();
  }

  /** Returns the time that the key had left when it was read, if the key expires. */
  public Optional<Duration> ttl() {
    return item.hasTtl()
        ? Optional.of(Duration.ofSeconds(Integer.toUnsignedLong(item.getTtl())))
        : Optional.empty();
  }

  /** Returns the id of the lease to which the key is attached. */
  public OptionalLong lease() {
    return item.hasLease() ? OptionalLong.of(item.getLease()) : OptionalLong.empty();
  }

  /** Returns whether the entry has a JSON value. */
  public boolean isJson() {
    return item.hasValue();
  }

  /** Returns whether the entry has raw bytes. */
  public boolean isRaw() {
    return item.hasRaw();
  }

  /**
   * Returns the JSON text as it was stored, or throws {@link DecodingException} if there is none.
   */
  public String text() {
    if (!isJson()) {
      throw wrongKind("JSON");
    }
    return item.getValue();
  }

  /** Returns a copy of the raw bytes, or throws {@link DecodingException} if there are none. */
  public byte[] raw() {
    if (!isRaw()) {
      throw wrongKind("raw bytes");
    }
    return item.getRaw().toByteArray();
  }

  /** Decodes the JSON value, or throws {@link DecodingException}. JSON null becomes null. */
  public <T> T value(Class<T> type) {
    return value((Type) type);
  }

  /** Decodes the JSON value into a generic type, such as that of a Jackson type reference. */
  @SuppressWarnings({"unchecked", "TypeParameterUnusedInFormals"})
  public <T> T value(Type type) {
    return (T) decode(type, /* strict= */ false);
  }

  /**
   * Like {@link #value(Class)}, but also throws if the type would drop a member, change a number or
   * a JSON type, or generate a default that differs on each read.
   */
  public <T> T strictValue(Class<T> type) {
    return strictValue((Type) type);
  }

  /** Like {@link #strictValue(Class)}, for a generic type. */
  @SuppressWarnings({"unchecked", "TypeParameterUnusedInFormals"})
  public <T> T strictValue(Type type) {
    return (T) decode(type, /* strict= */ true);
  }

  private Object decode(Type type, boolean strict) {
    String text = text();
    try {
      Object value = strict ? json.decodeStrictly(text, type) : json.decodeValue(text, type);
      List<Type> known = readTypes;
      if (known.isEmpty() || !known.getFirst().equals(type)) {
        remember(type);
      }
      return value;
    } catch (IOException | RuntimeException e) {
      throw undecodable("is not a valid " + type.getTypeName() + ": " + e.getMessage(), e);
    }
  }

  private synchronized void remember(Type type) {
    readTypes =
        readTypes.isEmpty()
            ? List.of(type)
            : Stream.concat(Stream.of(type), readTypes.stream()).distinct().toList();
  }

  /** Returns the types that the value was decoded as, the latest first. */
  List<Type> readTypes() {
    return readTypes;
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Entry entry && item.equals(entry.item);
  }

  @Override
  public int hashCode() {
    return item.hashCode();
  }

  /** Omits the value, which may be large or confidential. */
  @Override
  public String toString() {
    return "Entry[key=" + key() + ", version=" + version() + "]";
  }

  /** Like {@link #equals}, but ignores the remaining TTL, which differs from read to read. */
  boolean isSameWrite(Entry other) {
    return version() == other.version()
        && item.getValue().equals(other.item.getValue())
        && item.getRaw().equals(other.item.getRaw());
  }

  /** Returns the stored size of the key and the value. */
  long sizeInBytes() {
    return (long) item.getKey().getBytes(UTF_8).length
        + item.getValue().getBytes(UTF_8).length
        + item.getRaw().size();
  }

  private DecodingException wrongKind(String expected) {
    return undecodable(
        isJson() || isRaw() ? "was not stored as " + expected : "was omitted by a keys-only read",
        null);
  }

  private DecodingException undecodable(String problem, Exception cause) {
    var error =
        new DecodingException(
            Code.INVALID_ARGUMENT,
            "INVALID_VALUE",
            "the value of " + key() + " " + problem,
            Map.of("key", key()));
    error.initCause(cause);
    return error;
  }
}

package io.github.kvstore.client;

import java.util.Optional;

/** Immutable options for a delete or a TTL change. */
public final class WriteOptions {
  private static final WriteOptions DEFAULTS = new WriteOptions(null, null, null);

  final ExpectedVersion ifVersion; // null if unset
  final String requestId; // null if unset
  final String comment; // null if unset

  private WriteOptions(ExpectedVersion ifVersion, String requestId, String comment) {
    this.ifVersion = ifVersion;
    this.requestId = requestId;
    this.comment = comment;
  }

  /** Returns the default options. */
  public static WriteOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withIfUnchanged} applied. */
  public static WriteOptions ifUnchanged(Optional<Entry> entry) {
    return DEFAULTS.withIfUnchanged(entry);
  }

  /** Returns the defaults with {@link #withIfVersion} applied. */
  public static WriteOptions ifVersion(long version) {
    return DEFAULTS.withIfVersion(version);
  }

  /**
   * Writes only if the key has this version, where 0 means that the key does not exist. Otherwise
   * the call fails with {@link VersionMismatchException}.
   */
  public WriteOptions withIfVersion(long version) {
    return new WriteOptions(ExpectedVersion.of(version), requestId, comment);
  }

  /**
   * Like {@link #withIfVersion}, but writes only if the key is as a get returned it: with the
   * entry's version, or still missing.
   */
  public WriteOptions withIfUnchanged(Optional<Entry> entry) {
    return new WriteOptions(ExpectedVersion.of(entry), requestId, comment);
  }

  /** Sets the comment of a delete; see {@link PutOptions#withComment}. */
  public WriteOptions withComment(String comment) {
    return new WriteOptions(ifVersion, requestId, Checks.comment(comment));
  }

  /** Sets the idempotency key, of 1 to 64 bytes. By default, each call generates a unique id. */
  public WriteOptions withRequestId(String requestId) {
    return new WriteOptions(
        ifVersion, Checks.text("INVALID_REQUEST_ID", "the request id", requestId), comment);
  }
}

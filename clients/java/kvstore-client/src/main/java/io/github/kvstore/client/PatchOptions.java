package io.github.kvstore.client;

import java.util.Optional;

/** Immutable options for a patch. */
public final class PatchOptions {
  private static final PatchOptions DEFAULTS = new PatchOptions(false, null, null, null);

  final boolean create;
  final ExpectedVersion ifVersion; // null if unset
  final String requestId; // null if unset
  final String comment; // null if unset

  private PatchOptions(
      boolean create, ExpectedVersion ifVersion, String requestId, String comment) {
    this.create = create;
    this.ifVersion = ifVersion;
    this.requestId = requestId;
    this.comment = comment;
  }

  /** Returns the default options. */
  public static PatchOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withIfUnchanged} applied. */
  public static PatchOptions ifUnchanged(Optional<Entry> entry) {
    return DEFAULTS.withIfUnchanged(entry);
  }

  /** Returns the defaults with {@link #withIfVersion} applied. */
  public static PatchOptions ifVersion(long version) {
    return DEFAULTS.withIfVersion(version);
  }

  /** Treats a missing key as an empty object. */
  public PatchOptions withCreate() {
    return new PatchOptions(true, ifVersion, requestId, comment);
  }

  /**
   * Writes only if the key has this version, where 0 means that the key does not exist. Otherwise
   * the call fails with {@link VersionMismatchException}.
   */
  public PatchOptions withIfVersion(long version) {
    return new PatchOptions(create, ExpectedVersion.of(version), requestId, comment);
  }

  /**
   * Like {@link #withIfVersion}, but writes only if the key is as a get returned it: with the
   * entry's version, or still missing.
   */
  public PatchOptions withIfUnchanged(Optional<Entry> entry) {
    return new PatchOptions(create, ExpectedVersion.of(entry), requestId, comment);
  }

  /** Sets a comment for the key history; see {@link PutOptions#withComment}. */
  public PatchOptions withComment(String comment) {
    return new PatchOptions(create, ifVersion, requestId, Checks.comment(comment));
  }

  /** Sets the idempotency key, of 1 to 64 bytes. By default, each call generates a random id. */
  public PatchOptions withRequestId(String requestId) {
    return new PatchOptions(
        create, ifVersion, Checks.text("INVALID_REQUEST_ID", "the request id", requestId), comment);
  }
}

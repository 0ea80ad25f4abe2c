package io.github.kvstore.client;

import java.time.Duration;
import java.util.Optional;

/** Immutable options for a put. */
public final class PutOptions {
  private static final PutOptions DEFAULTS =
      new PutOptions(0, false, null, null, false, null, null);

  final int ttl; // 0 if unset
  final boolean keepTtl;
  final Long lease; // null if unset
  final ExpectedVersion ifVersion; // null if unset
  final boolean ifExists;
  final String requestId; // null if unset
  final String comment; // null if unset

  private PutOptions(
      int ttl,
      boolean keepTtl,
      Long lease,
      ExpectedVersion ifVersion,
      boolean ifExists,
      String requestId,
      String comment) {
    this.ttl = ttl;
    this.keepTtl = keepTtl;
    this.lease = lease;
    this.ifVersion = ifVersion;
    this.ifExists = ifExists;
    this.requestId = requestId;
    this.comment = comment;
  }

  /** Returns the default options. */
  public static PutOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withTtl} applied. */
  public static PutOptions ttl(Duration ttl) {
    return DEFAULTS.withTtl(ttl);
  }

  /** Returns the defaults with {@link #withLease} applied. */
  public static PutOptions lease(long lease) {
    return DEFAULTS.withLease(lease);
  }

  /** Returns the defaults with {@link #withIfUnchanged} applied. */
  public static PutOptions ifUnchanged(Optional<Entry> entry) {
    return DEFAULTS.withIfUnchanged(entry);
  }

  /** Returns the defaults with {@link #withIfVersion} applied. */
  public static PutOptions ifVersion(long version) {
    return DEFAULTS.withIfVersion(version);
  }

  /** Sets the time to live, which is rounded up to whole seconds. */
  public PutOptions withTtl(Duration ttl) {
    return new PutOptions(
        Checks.ttlSeconds(ttl), keepTtl, lease, ifVersion, ifExists, requestId, comment);
  }

  /**
   * Keeps the key's current TTL or lease. If the key is missing, the call fails with {@link
   * KeyNotFoundException}. Cannot be combined with a new TTL or lease.
   */
  public PutOptions withKeepTtl() {
    return new PutOptions(ttl, true, lease, ifVersion, ifExists, requestId, comment);
  }

  /** Attaches the key to a lease. Cannot be combined with a TTL. */
  public PutOptions withLease(long lease) {
    return new PutOptions(ttl, keepTtl, lease, ifVersion, ifExists, requestId, comment);
  }

  /**
   * Writes only if the key has this version, where 0 means that the key does not exist. Otherwise
   * the call fails with {@link VersionMismatchException}.
   */
  public PutOptions withIfVersion(long version) {
    return new PutOptions(
        ttl, keepTtl, lease, ExpectedVersion.of(version), ifExists, requestId, comment);
  }

  /**
   * Like {@link #withIfVersion}, but writes only if the key is as a get returned it: with the
   * entry's version, or still missing. The put keeps the members that the entry's type does not
   * know and the exact value of unchanged numbers, or fails with {@link InvalidArgumentException}.
   */
  public PutOptions withIfUnchanged(Optional<Entry> entry) {
    return new PutOptions(
        ttl, keepTtl, lease, ExpectedVersion.of(entry), ifExists, requestId, comment);
  }

  /** Writes only if the key exists. Otherwise the call fails with {@link KeyNotFoundException}. */
  public PutOptions withIfExists() {
    return new PutOptions(ttl, keepTtl, lease, ifVersion, true, requestId, comment);
  }

  /**
   * Sets a comment for the key history, of 1 to 256 bytes. The write fails if no history policy
   * covers any of its keys.
   */
  public PutOptions withComment(String comment) {
    return new PutOptions(
        ttl, keepTtl, lease, ifVersion, ifExists, requestId, Checks.comment(comment));
  }

  /** Sets the idempotency key, of 1 to 64 bytes. By default, each call generates a unique id. */
  public PutOptions withRequestId(String requestId) {
    return new PutOptions(
        ttl,
        keepTtl,
        lease,
        ifVersion,
        ifExists,
        Checks.text("INVALID_REQUEST_ID", "the request id", requestId),
        comment);
  }

  /** Returns the defaults with {@link #withIfExists} applied. */
  public static PutOptions ifExists() {
    return DEFAULTS.withIfExists();
  }

  /** Returns options that write only if the key does not exist. */
  public static PutOptions ifAbsent() {
    return ifVersion(0);
  }
}

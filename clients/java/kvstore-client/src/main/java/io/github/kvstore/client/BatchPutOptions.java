package io.github.kvstore.client;

import java.time.Duration;

/** Immutable options for a batch put. */
public final class BatchPutOptions {
  private static final BatchPutOptions DEFAULTS = new BatchPutOptions(0, false, null, null);

  final int ttl; // 0 if unset
  final boolean perShard;
  final String requestId; // null if unset
  final String comment; // null if unset

  private BatchPutOptions(int ttl, boolean perShard, String requestId, String comment) {
    this.ttl = ttl;
    this.perShard = perShard;
    this.requestId = requestId;
    this.comment = comment;
  }

  /** Returns the default options. */
  public static BatchPutOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withTtl} applied. */
  public static BatchPutOptions ttl(Duration ttl) {
    return DEFAULTS.withTtl(ttl);
  }

  /** Sets the time to live, which is rounded up to whole seconds. */
  public BatchPutOptions withTtl(Duration ttl) {
    return new BatchPutOptions(Checks.ttlSeconds(ttl), perShard, requestId, comment);
  }

  /** Makes the batch atomic per shard only, which halves its cost in a multi-shard cluster. */
  public BatchPutOptions withPerShard() {
    return new BatchPutOptions(ttl, true, requestId, comment);
  }

  /** Sets a comment for the key history; see {@link PutOptions#withComment}. */
  public BatchPutOptions withComment(String comment) {
    return new BatchPutOptions(ttl, perShard, requestId, Checks.comment(comment));
  }

  /** Sets the idempotency key, of 1 to 64 bytes. By default, each call generates a random id. */
  public BatchPutOptions withRequestId(String requestId) {
    return new BatchPutOptions(
        ttl, perShard, Checks.text("INVALID_REQUEST_ID", "the request id", requestId), comment);
  }
}

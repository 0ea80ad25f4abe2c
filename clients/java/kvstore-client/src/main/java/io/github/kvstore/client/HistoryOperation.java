package io.github.kvstore.client;

/** The operation that created a version. */
public enum HistoryOperation {
  /** A value from before the policy, whose author and time are unknown. */
  EXISTING,
  /** A put, also within a batch or a transaction. */
  PUT,
  /** A merge patch or a JSON Patch. */
  PATCH,
  /** An addition to a number. */
  ADD,
  /** A delete, also of a range. */
  DELETE,
  /** The key's TTL elapsed. */
  EXPIRE,
  /** The key's lease expired or was revoked. */
  LEASE_END,
  /** A rollback, which stored a past value or deleted the key. */
  ROLLBACK,
  /** An operation of a newer server. */
  UNKNOWN;

  static HistoryOperation of(io.github.kvstore.v1.HistoryOperation operation) {
    return switch (operation) {
      case HISTORY_OPERATION_EXISTING -> EXISTING;
      case HISTORY_OPERATION_PUT -> PUT;
      case HISTORY_OPERATION_PATCH -> PATCH;
      case HISTORY_OPERATION_ADD -> ADD;
      case HISTORY_OPERATION_DELETE -> DELETE;
      case HISTORY_OPERATION_EXPIRE -> EXPIRE;
      case HISTORY_OPERATION_LEASE_END -> LEASE_END;
      case HISTORY_OPERATION_ROLLBACK -> ROLLBACK;
      default -> UNKNOWN;
    };
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * A lock was lost before the end of its block or transaction, so another holder may have run. The
 * metadata {@code key} has the lock's name.
 */
public final class LockLostException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public LockLostException(Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

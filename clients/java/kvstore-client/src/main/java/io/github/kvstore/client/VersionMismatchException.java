package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * A conditional write found another version, or {@link KvClient#transact} kept conflicting until
 * its deadline. Nothing was written.
 */
public final class VersionMismatchException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public VersionMismatchException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The authenticated user lacks permission for the operation. */
public final class PermissionDeniedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public PermissionDeniedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The request or the configuration is invalid. Retrying cannot succeed. */
public final class InvalidArgumentException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public InvalidArgumentException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

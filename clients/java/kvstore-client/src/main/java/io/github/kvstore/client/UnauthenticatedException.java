package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The server requires a credential, or rejected the token or certificate. */
public final class UnauthenticatedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public UnauthenticatedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

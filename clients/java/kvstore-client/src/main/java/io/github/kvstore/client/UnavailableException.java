package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** No node can currently serve the request. Nothing was written. */
public final class UnavailableException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public UnavailableException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The client, or the handle on which the call was made, is closed. */
public final class ClientClosedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public ClientClosedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

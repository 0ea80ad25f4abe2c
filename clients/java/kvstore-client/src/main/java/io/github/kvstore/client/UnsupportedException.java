package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * The node, or a proxy in front of it, does not implement the call. The request was not applied.
 */
public final class UnsupportedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public UnsupportedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

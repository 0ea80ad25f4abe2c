package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** A server limit was reached. Nothing was written. */
public final class OverloadedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public OverloadedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The cluster version is too low for the call. The request was not sent. */
public final class UnsupportedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public UnsupportedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** A stored value cannot be converted to the requested type. */
public final class DecodingException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public DecodingException(Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The document has no part at the JSON Pointer. */
public final class FieldNotFoundException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public FieldNotFoundException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** A key that the write requires does not exist. */
public final class KeyNotFoundException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public KeyNotFoundException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** Stored data is corrupt. */
public final class CorruptionException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public CorruptionException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The patch does not apply to the document. Nothing was written. */
public final class PatchFailedException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public PatchFailedException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

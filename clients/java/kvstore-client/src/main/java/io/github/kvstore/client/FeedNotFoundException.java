package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The feed was deleted or never existed. */
public final class FeedNotFoundException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public FeedNotFoundException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

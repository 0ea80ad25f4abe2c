package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * A job's claim has ended, or a lease does not hold its feed, so the call had no effect. Another
 * worker or consumer may have taken over.
 */
public final class ClaimLostException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public ClaimLostException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * A write may or may not have been applied. Retrying with the same request id within 10 minutes
 * applies the write at most once. The cause, if any, is the error of the last retry.
 */
public final class OutcomeUnknownException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public OutcomeUnknownException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

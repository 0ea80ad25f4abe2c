package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * The call timed out. A write that may have been applied fails with {@link OutcomeUnknownException}
 * instead.
 */
public final class DeadlineExceededException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public DeadlineExceededException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }
}

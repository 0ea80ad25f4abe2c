package io.github.kvstore.client;

/**
 * A job's handler throws this exception if a retry cannot succeed. The job becomes a dead letter
 * even if it has deliveries left.
 */
public class PermanentJobException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception whose message becomes the job's last error. */
  public PermanentJobException(String message) {
    super(message);
  }

  /** Like {@link #PermanentJobException(String)}, with a cause. */
  public PermanentJobException(String message, Throwable cause) {
    super(message, cause);
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/** The base class of the client's errors. Each error category has a subclass. */
public class KvException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  private final Code code;
  private final String reason;
  private final Map<String, String> metadata;

  /** The minimum retry delay that the server requested. */
  long retryAfterNanos;

  /** Whether the attempt failed for lack of a connection. */
  boolean unsent;

  /** Creates an exception, for example for a test double. */
  public KvException(Code code, String reason, String message, Map<String, String> metadata) {
    super(message);
    this.code = code;
    this.reason = reason;
    this.metadata = Map.copyOf(metadata);
  }

  /** Returns the gRPC status code. */
  public Code code() {
    return code;
  }

  /** Returns the stable identifier, such as {@code INVALID_KEY}, or "" for a transport error. */
  public String reason() {
    return reason;
  }

  /** Returns machine-readable details, such as the limit that was exceeded. */
  public Map<String, String> metadata() {
    return metadata;
  }
}

package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.util.Map;

/**
 * The write would add data to a tenant that has reached its quota. Nothing was written, and the
 * client does not retry.
 */
public final class QuotaExceededException extends KvException {
  private static final long serialVersionUID = 1L;

  /** Creates an exception from the parts that {@link KvException} describes. */
  public QuotaExceededException(
      Code code, String reason, String message, Map<String, String> metadata) {
    super(code, reason, message, metadata);
  }

  /** Returns the tenant's prefix, such as {@code tenants/acme/}. */
  public String tenant() {
    return metadata().getOrDefault("tenant", "");
  }
}

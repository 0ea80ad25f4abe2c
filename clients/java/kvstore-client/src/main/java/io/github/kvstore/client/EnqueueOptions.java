package io.github.kvstore.client;

import io.github.kvstore.v1.EnqueueOperation;
import java.time.Duration;
import java.util.Objects;

/** Immutable options for enqueuing a job. Durations are rounded up to whole seconds. */
public final class EnqueueOptions {
  private static final EnqueueOptions DEFAULTS =
      new EnqueueOptions(EnqueueOperation.newBuilder(), null);

  final EnqueueOperation operation;
  final String requestId; // null if unset

  private EnqueueOptions(EnqueueOperation.Builder operation, String requestId) {
    this.operation = operation.build();
    this.requestId = requestId;
  }

  /** Returns the defaults: no delay, 10 deliveries and a backoff of 5 seconds. */
  public static EnqueueOptions defaults() {
    return DEFAULTS;
  }

  /** Returns the defaults with {@link #withDelay} applied. */
  public static EnqueueOptions delay(Duration delay) {
    return DEFAULTS.withDelay(delay);
  }

  /** Sets the time until the job is due, at most 366 days. */
  public EnqueueOptions withDelay(Duration delay) {
    return new EnqueueOptions(
        operation.toBuilder().setDelay(Checks.seconds("the delay", delay)), requestId);
  }

  /**
   * Sets the number of deliveries after which a failed job becomes a dead letter, from 1 to 1,000.
   */
  public EnqueueOptions withMaxDeliveries(int deliveries) {
    Checks.limit("the number of deliveries", deliveries);
    return new EnqueueOptions(operation.toBuilder().setMaxDeliveries(deliveries), requestId);
  }

  /**
   * Sets the time until the job returns after its first failure, at most a day. Each further
   * failure doubles the time, up to an hour or this value.
   */
  public EnqueueOptions withBackoff(Duration backoff) {
    return new EnqueueOptions(
        operation.toBuilder().setBackoff(Checks.seconds("the backoff", backoff)), requestId);
  }

  /** Sets an idempotency key. By default, each call generates a random id. */
  public EnqueueOptions withRequestId(String requestId) {
    return new EnqueueOptions(
        operation.toBuilder(), Objects.requireNonNull(requestId, "requestId"));
  }

  EnqueueOptions withoutRequestId() {
    return new EnqueueOptions(operation.toBuilder(), null);
  }
}

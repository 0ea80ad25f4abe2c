package io.github.kvstore.client;

import java.lang.reflect.Type;
import java.time.Instant;
import java.util.Optional;

/** One delivery of a job. */
public final class Job {
  private final io.github.kvstore.v1.Job message;
  private final Json json;

  Job(io.github.kvstore.v1.Job message, Json json) {
    this.message = message;
    this.json = json;
  }

  /** Returns the id, which is the same in all deliveries and suits as an idempotency key. */
  public String id() {
    return message.getId();
  }

  /** Returns the JSON text as it was enqueued. */
  public String text() {
    return message.getValue();
  }

  /** Decodes the value, or throws {@link DecodingException}. JSON null becomes null. */
  public <T> T value(Class<T> type) {
    return value((Type) type);
  }

  /** Decodes the value into a generic type, such as that of a Jackson type reference. */
  @SuppressWarnings({"unchecked", "TypeParameterUnusedInFormals"})
  public <T> T value(Type type) {
    return (T) json.decode("the value of job " + id(), text(), type);
  }

  /** Returns the claim, which identifies this delivery in order to finish, renew or fail it. */
  public String claim() {
    return message.getClaim();
  }

  /** Returns the number of this delivery, from 1. */
  public int deliveries() {
    return message.getDeliveries();
  }

  /** Returns the number of the last delivery, after which a failed job becomes a dead letter. */
  public int maxDeliveries() {
    return message.getMaxDeliveries();
  }

  /** Returns when the job was enqueued. */
  public Instant time() {
    return Instant.ofEpochMilli(message.getTimeMs());
  }

  /** Returns the error with which the job last failed, if any. */
  public Optional<String> lastError() {
    return Optional.of(message.getLastError()).filter(error -> !error.isEmpty());
  }

  /** Omits the value, which may be large or confidential. */
  @Override
  public String toString() {
    return "Job[id=" + id() + ", deliveries=" + deliveries() + "]";
  }
}

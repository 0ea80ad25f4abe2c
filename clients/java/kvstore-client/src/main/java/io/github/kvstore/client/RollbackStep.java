package io.github.kvstore.client;

/** The part of a {@link RollbackPlan} that returns one key to a past version. */
public final class RollbackStep {
  final io.github.kvstore.v1.RollbackStep message;

  RollbackStep(io.github.kvstore.v1.RollbackStep message) {
    this.message = message;
  }

  /** Returns the key. */
  public String key() {
    return message.getKey();
  }

  /** Returns the version to restore, or 0 if the step deletes the key. */
  public long toVersion() {
    return message.getToVersion();
  }

  /** Returns the version that the key must still have, or 0 if it must still be missing. */
  public long ifVersion() {
    return message.getIfVersion();
  }

  @Override
  public String toString() {
    return "RollbackStep[key=%s, toVersion=%s, ifVersion=%s]"
        .formatted(key(), toVersion(), ifVersion());
  }
}

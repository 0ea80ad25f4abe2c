package io.github.kvstore.client;

/** Immutable options for applying a {@link RollbackPlan}. */
public final class ApplyRollbackOptions {
  final boolean skipUnreachable;
  final WriteOptions write;

  private ApplyRollbackOptions(boolean skipUnreachable, WriteOptions write) {
    this.skipUnreachable = skipUnreachable;
    this.write = write;
  }

  /** Returns the default options. */
  public static ApplyRollbackOptions defaults() {
    return new ApplyRollbackOptions(false, WriteOptions.defaults());
  }

  /** Applies a plan that has unreachable keys, and leaves those keys alone. */
  public ApplyRollbackOptions withSkipUnreachable() {
    return new ApplyRollbackOptions(true, write);
  }

  /** Sets a comment for the key history, of 1 to 256 bytes. */
  public ApplyRollbackOptions withComment(String comment) {
    return new ApplyRollbackOptions(skipUnreachable, write.withComment(comment));
  }
}

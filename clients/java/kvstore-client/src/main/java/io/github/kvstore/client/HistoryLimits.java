package io.github.kvstore.client;

import io.github.kvstore.v1.EnableHistoryRequest;
import java.time.Duration;

/**
 * The immutable limits of a history policy. An unset limit keeps the policy's current value, and a
 * new policy keeps 20 versions for 90 days.
 */
public final class HistoryLimits {
  final EnableHistoryRequest request;

  private HistoryLimits(EnableHistoryRequest.Builder request) {
    this.request = request.build();
  }

  /** Returns the defaults. */
  public static HistoryLimits defaults() {
    return new HistoryLimits(EnableHistoryRequest.newBuilder());
  }

  /** Sets the number of versions that each key keeps, from 2 to 250. */
  public HistoryLimits withVersions(int versions) {
    Checks.limit("the number of versions", versions);
    return new HistoryLimits(request.toBuilder().setVersions(versions));
  }

  /** Sets how long a replaced or deleted version is kept, rounded up to whole seconds. */
  public HistoryLimits withKeep(Duration keep) {
    if (keep.toSeconds() < 1 || keep.compareTo(Checks.MAX_TTL) > 0) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "keep is " + keep + "; it must be from 1 to " + Checks.MAX_TTL.toSeconds() + " s");
    }
    return new HistoryLimits(request.toBuilder().setKeepSeconds(Checks.ttlSeconds(keep)));
  }

  /**
   * Delays a lower limit, so that another call can raise it again without a loss. By default, and
   * with zero, a lower limit deletes versions at once.
   */
  public HistoryLimits withGrace(Duration grace) {
    if (grace.isNegative() || grace.compareTo(Checks.MAX_TTL) > 0) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "grace is " + grace + "; it must be from 0 to " + Checks.MAX_TTL.toSeconds() + " s");
    }
    return new HistoryLimits(
        request.toBuilder().setGraceSeconds(grace.isZero() ? 0 : Checks.ttlSeconds(grace)));
  }
}

package io.github.kvstore.client;

import io.github.kvstore.v1.ClaimJobsRequest;
import java.time.Duration;

/** Immutable options for claiming jobs. Durations are rounded up to whole seconds. */
public final class ClaimOptions {
  private static final ClaimOptions DEFAULTS = new ClaimOptions(ClaimJobsRequest.newBuilder());

  final ClaimJobsRequest request;

  private ClaimOptions(ClaimJobsRequest.Builder request) {
    this.request = request.build();
  }

  /** Returns the defaults: one job, and 30 seconds each for the TTL and the wait. */
  public static ClaimOptions defaults() {
    return DEFAULTS;
  }

  /** Sets the most jobs to claim, from 1 to 100. */
  public ClaimOptions withLimit(int limit) {
    Checks.limit("the limit", limit);
    return new ClaimOptions(request.toBuilder().setLimit(limit));
  }

  /** Sets the time until the claims expire unless they are renewed, at most 12 hours. */
  public ClaimOptions withTtl(Duration ttl) {
    return new ClaimOptions(request.toBuilder().setTtl(Checks.ttlSeconds(ttl)));
  }

  /** Sets how long the node waits for a job, which must be above 0. */
  public ClaimOptions withWait(Duration wait) {
    return new ClaimOptions(request.toBuilder().setWait(Checks.seconds("the wait", wait)));
  }
}

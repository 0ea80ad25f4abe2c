package io.github.kvstore.client;

import java.time.Duration;
import java.util.concurrent.TimeUnit;

/**
 * How long an attempt waits for a response before it fails over, because a frozen node reports no
 * error. The limit is half of the call's timeout, at most 10 seconds, and doubles after every
 * endpoint has exceeded it, so that slow links still work. Not thread-safe.
 */
final class FailoverLimit {
  private static final long MAX_INITIAL_NANOS = TimeUnit.SECONDS.toNanos(10);
  private static final int MAX_DOUBLINGS = 20;

  private final int endpoints;
  private final long initialNanos;
  private long timeouts;

  FailoverLimit(Transport transport, Duration timeout) {
    this.endpoints = transport.endpoints().size();
    this.initialNanos = Math.min(timeout.toNanos() / 2, MAX_INITIAL_NANOS);
  }

  /** Returns {@link Long#MAX_VALUE} if there is no other endpoint. */
  long nanos() {
    return endpoints == 1
        ? Long.MAX_VALUE
        : initialNanos << Math.min(timeouts / endpoints, MAX_DOUBLINGS);
  }

  void recordTimeout() {
    timeouts++;
  }

  void reset() {
    timeouts = 0;
  }
}

package io.github.kvstore.client;

import java.time.Duration;

/** Observes finished calls, for example to record metrics. */
@FunctionalInterface
public interface CallListener {
  /**
   * Reports a finished call, on the calling thread or the client's executor. An exception from the
   * listener is logged and does not affect the call.
   *
   * @param operation the name of the RPC, such as {@code Get} or {@code BatchPut}
   * @param duration the time that all attempts took together
   * @param error the call's error, or null on success, which includes a get of a missing key
   */
  void onCall(String operation, Duration duration, KvException error);
}

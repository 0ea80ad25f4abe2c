package io.github.kvstore.client;

import java.util.Objects;
import java.util.function.Consumer;

/**
 * Runs around each call with all its attempts, for example to create a span. Each page of a range
 * is a call, and so is each operation of a session. An exception from a hook is logged and does not
 * affect the call.
 */
@FunctionalInterface
public interface CallHook {
  /**
   * Runs on the calling thread before the first attempt.
   *
   * @param method the name of the RPC, such as {@code Get} or {@code BatchPut}
   * @return the call's trace, or null to ignore the call
   */
  Trace start(String method);

  /**
   * The W3C trace context that a call sends to the node, and the action for the call's end.
   *
   * @param traceparent the call's {@code traceparent}, or null or "" for none
   * @param tracestate the call's {@code tracestate}, or null or "" for none
   * @param onEnd runs once, on the calling thread or the client's executor, with the call's error.
   *     The error is null on success, which includes a get of a missing key.
   */
  record Trace(String traceparent, String tracestate, Consumer<KvException> onEnd) {
    /** Replaces null strings with "". */
    public Trace {
      traceparent = Objects.requireNonNullElse(traceparent, "");
      tracestate = Objects.requireNonNullElse(tracestate, "");
      Objects.requireNonNull(onEnd, "onEnd");
    }
  }
}

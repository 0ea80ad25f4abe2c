package io.github.kvstore.client;

import io.github.kvstore.client.CallHook.Trace;
import io.grpc.Metadata;
import java.time.Duration;
import java.util.List;

/** Combines a client's hooks into one {@link Trace} per call, whose action never throws. */
final class Traces {
  static final Trace NONE = new Trace("", "", error -> {});

  private static final System.Logger LOG = System.getLogger(Traces.class.getName());
  private static final Metadata.Key<String> TRACEPARENT =
      Metadata.Key.of("traceparent", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> TRACESTATE =
      Metadata.Key.of("tracestate", Metadata.ASCII_STRING_MARSHALLER);

  private Traces() {}

  static CallHook hookOf(CallListener listener) {
    return method -> {
      long started = System.nanoTime();
      return new Trace(
          "",
          "",
          error -> listener.onCall(method, Duration.ofNanos(System.nanoTime() - started), error));
    };
  }

  static Trace start(List<CallHook> hooks, Call<?, ?, ?> call) {
    Trace combined = NONE;
    for (CallHook hook : hooks) {
      try {
        Trace trace = hook.start(call.method().getBareMethodName());
        combined = trace == null ? combined : combine(combined, trace);
      } catch (RuntimeException e) {
        LOG.log(System.Logger.Level.WARNING, "a call hook failed", e);
      }
    }
    return combined;
  }

  private static Trace combine(Trace earlier, Trace later) {
    Trace context = later.traceparent().isEmpty() ? earlier : later;
    return new Trace(
        context.traceparent(),
        context.tracestate(),
        error -> {
          earlier.onEnd().accept(error);
          try {
            later.onEnd().accept(error);
          } catch (RuntimeException e) {
            LOG.log(System.Logger.Level.WARNING, "a call hook or listener failed", e);
          }
        });
  }

  /** Adds the trace context to the headers of a unary RPC. */
  static void addHeaders(Trace trace, Metadata headers) {
    if (!trace.traceparent().isEmpty()) {
      headers.put(TRACEPARENT, trace.traceparent());
    }
    if (!trace.tracestate().isEmpty()) {
      headers.put(TRACESTATE, trace.tracestate());
    }
  }
}

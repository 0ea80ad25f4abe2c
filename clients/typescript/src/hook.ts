// The call hook, for spans and metrics. See "Tracing" in clients/SPECIFICATION.md.

import type { CallOptions } from "./calls.js";
import type { KvError } from "./errors.js";

/**
 * Runs in the caller's context at the start of each call, with the name of its RPC, such as `Put`. A call includes all of
 * its attempts, and each page of a range is a call. If the hook throws, the call fails with that error, and nothing is sent.
 */
// biome-ignore lint/suspicious/noConfusingVoidType: a hook that only counts calls needs no return statement.
export type CallHook = (method: string) => CallObserver | void;

/** What a hook may return for its call. */
export interface CallObserver {
  /** The W3C trace context that every attempt sends, unless the call's `headers` have a `traceparent`. */
  readonly traceparent?: string | undefined;
  readonly tracestate?: string | undefined;
  /** Runs once when the call ends, with its error if it has failed. An exception is logged, and does not affect the call. */
  end?(error: KvError | undefined): void;
}

/** Runs `call` under the hook. `method` is the name of the stub's method, such as `batchPut`. */
export async function hooked<T>(hook: CallHook, method: string, options: CallOptions, call: (options: CallOptions) => Promise<T>): Promise<T> {
  const observer = hook(method.charAt(0).toUpperCase() + method.slice(1));
  if (!observer) {
    return call(options);
  }

  let error: KvError | undefined;
  try {
    return await call(traced(options, observer));
  } catch (thrown) {
    error = thrown as KvError;
    throw thrown;
  } finally {
    try {
      observer.end?.(error);
    } catch (thrown) {
      console.warn("kvstore: the call hook's end has thrown", thrown);
    }
  }
}

function traced(options: CallOptions, { traceparent, tracestate }: CallObserver): CallOptions {
  const { timeoutMs, signal, headers } = options;
  if (!traceparent || (headers && Object.keys(headers).some((name) => name.toLowerCase() === "traceparent"))) {
    return options;
  }
  const trace = tracestate ? { traceparent, tracestate } : { traceparent };
  return { timeoutMs, signal, headers: headers ? { ...headers, ...trace } : trace };
}

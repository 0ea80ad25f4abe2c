// Listens to callers' abort signals. All calls that share a signal share one listener, because Node reports more than ten
// listeners as a leak.

import type { Transport } from "@connectrpc/connect";

const CALLBACKS = new WeakMap<EventTarget, Set<() => void>>();

function notify(this: AbortSignal): void {
  CALLBACKS.get(this)?.forEach((callback) => callback());
}

function ignore(): void {}

/** Calls `callback` if `signal` is aborted later. Returns a function that undoes this. */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (!signal) {
    return ignore;
  }

  const callbacks = CALLBACKS.get(signal) ?? new Set();
  if (callbacks.add(callback).size === 1) {
    CALLBACKS.set(signal, callbacks);
    signal.addEventListener("abort", notify);
  }
  return () => {
    if (callbacks.delete(callback) && callbacks.size === 0) {
      signal.removeEventListener("abort", notify);
    }
  };
}

/** Gives each unary call of a Connect transport its own signal, because Connect adds a listener for every call. */
export function withOwnSignals(transport: Transport): Transport {
  return {
    stream: (...given) => transport.stream(...given),
    unary(method, signal, ...rest) {
      if (signal === undefined || signal.aborted) {
        return transport.unary(method, signal, ...rest);
      }
      const own = new AbortController();
      const forget = onAbort(signal, () => own.abort(signal.reason));
      return transport.unary(method, own.signal, ...rest).finally(forget);
    },
  };
}

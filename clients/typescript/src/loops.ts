// What the worker loop and the consumer loop share.

import { backoffMs, retryable, type Calls } from "./calls.js";
import { invalid, KvError } from "./errors.js";
import { checkOptions } from "./options.js";

/** The wait of a loop's long polls. It is short, so that the loop leaves a frozen node quickly. */
export const LOOP_WAIT_SECONDS = 5;

const BACKOFF_MAX_MS = 1_000;

export function checkHandler(method: string, handler: unknown): void {
  if (handler === undefined || handler === null) {
    throw invalid("INVALID_OPTION", `${method}: the handler is missing; pass a plain or async function`);
  }
  checkOptions(method, { handler }, { handler: "callback" });
}

/** Waits after the given number of consecutive failures. */
export function backOff(calls: Calls, failures: number, signal: AbortSignal | undefined): Promise<void> {
  return calls.sleep(Math.min(backoffMs(failures, calls.clock.random()), BACKOFF_MAX_MS), signal);
}

/**
 * Repeats `call` during an outage or overload, of which it logs the first error. Returns `undefined` if `signal` has aborted
 * and the call has not succeeded. `what` names the call in the log.
 */
export async function outlast<T>(calls: Calls, what: string, signal: AbortSignal | undefined, call: () => Promise<T>): Promise<T | undefined> {
  for (let failures = 1; ; failures++) {
    try {
      return await call();
    } catch (error) {
      if (signal?.aborted && error instanceof KvError && error.code === "CANCELLED") {
        return undefined;
      }
      if (!(error instanceof KvError && (retryable(error) || error.kind === "deadline-exceeded"))) {
        throw error;
      }
      if (failures === 1) {
        console.warn(`kvstore: cannot ${what} at present: ${error.message}`);
      }
    }

    if (signal?.aborted) {
      return undefined;
    }
    await backOff(calls, failures, signal);
  }
}

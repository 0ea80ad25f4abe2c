// Waits for the background build of an index or of a prefix's history.

import { retryable, type CallOptions, type Calls } from "./calls.js";
import { KvError } from "./errors.js";

/** The delay between polls of a build doubles, because each poll contacts every shard. */
const POLL_FIRST_MS = 20;
const POLL_MAX_MS = 1_000;

/** Polls `find` until its result is ready or dropped, the deadline passes or the signal is aborted. */
export async function awaitBuild<T extends { ready: boolean }>(
  calls: Calls,
  find: (options: CallOptions) => Promise<T | undefined>,
  kind: "index" | "policy",
  name: string,
  deadline: number,
  { signal, headers }: CallOptions,
): Promise<T> {
  for (let delayMs = POLL_FIRST_MS; ; delayMs = Math.min(2 * delayMs, POLL_MAX_MS)) {
    calls.check(signal);
    await calls.sleep(Math.max(Math.min(delayMs, deadline - calls.clock.now()), 0), signal);
    const leftMs = deadline - calls.clock.now();
    if (leftMs <= 0) {
      const message = `timed out waiting for ${kind} "${name}"; its build continues`;
      throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", message, { [kind]: name });
    }

    const found = await find({ signal, headers, timeoutMs: Math.min(leftMs, calls.timeoutMs) }).catch(nullIfTransient);
    if (found === null) {
      continue;
    }

    if (found === undefined) {
      const message = `${kind} "${name}" was dropped before its build was complete`;
      throw new KvError("other", "FAILED_PRECONDITION", "FAILED_PRECONDITION", message, { [kind]: name });
    }
    if (found.ready) {
      return found;
    }
  }
}

/** A rejection handler that lets the wait for a build outlast elections and restarts. */
function nullIfTransient(error: unknown): null {
  if (error instanceof KvError && (retryable(error) || error.kind === "deadline-exceeded")) {
    return null;
  }
  throw error;
}

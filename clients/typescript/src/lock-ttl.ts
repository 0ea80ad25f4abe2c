// Fetches the default lock TTL, which nodes advertise in the response to GetRing.

import { Code, ConnectError, type CallOptions as AttemptOptions } from "@connectrpc/connect";

import type { CallOptions, Calls, Stub } from "./calls.js";
import { StallDetector } from "./stall.js";

/**
 * Sets `calls.lockTtl`, unless a GetRing response has already done so. Has the retries of a read, and also fails over from a
 * frozen node. Returns the call's options with the rest of its timeout.
 */
export async function learnLockTtl(calls: Calls, options: CallOptions): Promise<CallOptions> {
  if (calls.lockTtl > 0) {
    return options;
  }

  const deadline = calls.deadline(options);
  const stalls = new StallDetector(calls.endpoints, options.timeoutMs ?? calls.timeoutMs);
  await calls.run("getRing", false, options, async (stub: Stub, call: AttemptOptions) => {
    const timeoutMs = Math.min(stalls.limitMs, call.timeoutMs ?? Infinity);
    try {
      await calls.getRing(stub, { ...call, timeoutMs });
    } catch (thrown) {
      throw timeoutMs !== call.timeoutMs && ConnectError.from(thrown).code === Code.DeadlineExceeded ? stalls.stalled() : thrown;
    }
  });
  return { ...options, timeoutMs: Math.max(deadline - calls.clock.now(), 1) };
}

// Long polls: the calls that wait at the node for jobs or changes.

import { optionalSeconds } from "./arguments.js";
import { attemptOf, type Attempt, type CallOptions, type Calls, type Route, type Stub } from "./calls.js";

export interface WaitOptions extends CallOptions {
  /** Seconds to wait at the node, rounded up. Defaults to 30. The call's time limit is this wait plus `timeoutMs`. */
  wait?: number | undefined;
}

/** The server's default. */
const WAIT_SECONDS = 30;

/** A hedge would claim jobs that no handler receives. */
const UNHEDGED: Route = { key: undefined, policy: "leader", mayHedge: false };

/** Makes a long poll with the retries of a read. A retry asks only for the rest of the wait, so that it ends before the deadline. */
export function longPoll<M extends "claimJobs" | "readFeed">(calls: Calls, method: M, request: Parameters<Stub[M]>[0], options: WaitOptions): ReturnType<Stub[M]> {
  const wait = optionalSeconds("wait", options.wait);
  const seconds = wait ?? WAIT_SECONDS;
  const begun = calls.clock.now();
  const timeoutMs = calls.deadline(options, 0) + 1000 * seconds;

  const attempt: Attempt<unknown> = (stub, call) => {
    const left = Math.max(seconds - Math.floor((calls.clock.now() - begun) / 1000), 1);
    return attemptOf(method, { ...request, wait: left < seconds ? left : wait })(stub, call);
  };
  return calls.run(method, false, { timeoutMs, signal: options.signal, headers: options.headers }, attempt, UNHEDGED) as ReturnType<Stub[M]>;
}

// The cluster version check, which prevents an older node from silently ignoring a new request field.

import { Code, ConnectError, type CallOptions as AttemptOptions } from "@connectrpc/connect";

import type { CallOptions, Calls, Stub } from "./calls.js";
import { KvError } from "./errors.js";
import { StallDetector } from "./stall.js";

/** The cluster version of patches, filters and leases. */
const DOCUMENTS_VERSION = 3;
/** The cluster version of key history and comments. */
export const HISTORY_VERSION = 6;
/** The cluster version of key patterns, time fields, `containsAny` and aggregates. */
export const MULTI_TENANCY_VERSION = 6;
/** The cluster version of past reads, history patterns, grace periods and prefix purges. */
export const PAST_READS_VERSION = 7;
/** The cluster version of `ifExists`. */
export const IF_EXISTS_VERSION = 7;
/** How long a node that has just started may report a lower version. */
const STARTUP_MS = 3_000;
const RETRY_MS = 100;

export class VersionCheck {
  readonly #calls: Calls;
  /** The highest reported version. It never fails a check, because the cluster may be upgraded at any time. */
  #known = 0;

  constructor(calls: Calls) {
    this.#calls = calls;
  }

  get passed(): boolean {
    return this.#known >= DOCUMENTS_VERSION;
  }

  /** Throws `unsupported` if the cluster version is too low. Returns the call's options with the rest of its timeout. */
  async require(options: CallOptions, required = DOCUMENTS_VERSION): Promise<CallOptions> {
    const { signal, headers, timeoutMs } = options;
    if (this.#known >= required) {
      return { signal, headers, timeoutMs };
    }
    const { clock } = this.#calls;
    const deadline = this.#calls.deadline(options);
    const retryUntil = clock.now() + Math.min(STARTUP_MS, (deadline - clock.now()) / 2);
    const rest = (): CallOptions => ({ signal, headers, timeoutMs: Math.max(deadline - clock.now(), 1) });
    for (;;) {
      const version = await this.#clusterVersion(rest());
      this.#known = Math.max(this.#known, version);
      if (version >= required) {
        return rest();
      }
      if (clock.now() + RETRY_MS >= retryUntil) {
        const message =
          `this request needs cluster version ${required}, but the node reports ${version}; ` +
          "upgrade all nodes and run `kvstore cluster upgrade`";
        throw new KvError("unsupported", "FAILED_PRECONDITION", "FAILED_PRECONDITION", message);
      }
      await this.#calls.sleep(RETRY_MS, signal);
    }
  }

  async #clusterVersion(options: CallOptions): Promise<number> {
    const calls = this.#calls;
    const stalls = new StallDetector(calls.endpoints, options.timeoutMs ?? calls.timeoutMs);
    const attempt = async (stub: Stub, call: AttemptOptions): Promise<number> => {
      const timeoutMs = Math.min(stalls.limitMs, call.timeoutMs ?? Infinity);
      try {
        return (await calls.getRing(stub, { ...call, timeoutMs })).clusterVersion;
      } catch (thrown) {
        throw timeoutMs !== call.timeoutMs && ConnectError.from(thrown).code === Code.DeadlineExceeded ? stalls.stalled() : thrown;
      }
    };

    try {
      return await calls.run(false, options, attempt);
    } catch (error) {
      if (error instanceof KvError && error.code === "UNIMPLEMENTED") {
        return 0;
      }
      throw error;
    }
  }
}

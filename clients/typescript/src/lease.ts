/// <reference lib="esnext.disposable" preserve="true" />
// A lease handle that renews its lease in the background and signals its loss.
//
// All times count from when a request was sent. The server starts the TTL later than that, so the handle reports the
// loss before the server can remove the lease's keys.

import type { CallOptions, Calls } from "./calls.js";
import type { BaseClient } from "./client.js";
import { KvError } from "./errors.js";
import { checkOptions, SCHEMAS } from "./options.js";

export const RETRY_MS = 50;
const RENEWAL_TIMEOUT_MAX_MS = 5_000;
/** `setTimeout` fires immediately for longer delays. */
export const TIMER_MAX_MS = 0x7fff_ffff;

/** The state of a lease on the server. */
export interface LeaseInfo {
  readonly id: bigint;
  /** The seconds that the grant and each renewal allow. */
  readonly grantedTtl: number;
  /** Seconds left, rounded up. */
  readonly ttl: number;
  /** The user who was granted the lease. Empty without authentication. */
  readonly owner: string;
}

/** The result of `getLease`. */
export interface LeaseDetails extends LeaseInfo {
  /** Up to 1,000 attached keys, if they were requested. */
  readonly keys: readonly string[];
  /** True if `keys` may be incomplete. */
  readonly moreKeys: boolean;
}

export interface GetLeaseOptions extends CallOptions {
  /** Also list the attached keys, which reads every shard. */
  keys?: boolean | undefined;
}

export interface ListLeasesOptions extends CallOptions {
  /** The number of leases per page. Defaults to the server's page size (1000). */
  pageSize?: number | undefined;
}

/** A lease that is renewed until it is closed or lost. Until then, it keeps a Node process running. */
export class Lease {
  readonly #client: BaseClient;
  readonly #calls: Calls;
  /** The grant's headers. Later calls repeat them, because they may identify the lease's owner. */
  readonly #headers: CallOptions["headers"];
  readonly #loss = new AbortController();
  /** Aborts to end the wait for the next renewal. */
  #wake = new AbortController();
  /** When the grant or the last successful renewal was sent. */
  #sent: number;
  #lastError: unknown;
  #closed = false;
  /** True once the server has reported the end of the lease. */
  #ended = false;

  /** @internal */
  constructor(
    client: BaseClient,
    calls: Calls,
    /** The id to pass as `lease` to a put. */
    readonly id: bigint,
    /** The seconds that the grant and each renewal allow. */
    readonly ttl: number,
    sent: number,
    headers: CallOptions["headers"],
  ) {
    this.#client = client;
    this.#calls = calls;
    this.#sent = sent;
    this.#headers = headers;
    void this.#keepAlive();
    void this.#watchDeadline();
  }

  /** Aborts when the lease is lost. Its reason is a `lease-not-found` error. */
  get signal(): AbortSignal {
    this.#updateLoss();
    return this.#loss.signal;
  }

  /** True if the lease has ended, was not renewed in time or was closed. Loss is final. */
  get lost(): boolean {
    return this.signal.aborted;
  }

  /** Milliseconds until the lease is lost unless it is renewed, or 0 if it is lost. */
  get timeLeftMs(): number {
    const leftMs = this.#updateLoss();
    return this.#loss.signal.aborted ? 0 : leftMs;
  }

  /** Stops the renewals and revokes the lease, which deletes its keys. After an error, the lease expires. */
  async close(options: CallOptions = {}): Promise<void> {
    checkOptions("Lease.close", options, SCHEMAS.call);
    const open = this.open;
    this.#closed = true;
    this.stop("was closed");
    if (open) {
      await this.#client.revokeLease(this.id, { headers: this.#headers, ...options });
    }
  }

  /** For `await using`. It ignores errors, because the lease expires anyway. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close().catch(() => undefined);
  }

  /** @internal False once the handle or its client is closed. */
  get open(): boolean {
    return !this.#closed && !this.#calls.closed;
  }

  /** @internal Like `lost`, but false if the renewals have only stopped, because the lease then lasts until its deadline. */
  get mayHaveEnded(): boolean {
    return this.#updateLoss() <= 0 || this.#ended || this.#closed;
  }

  /** @internal Stops the renewals and signals the loss. */
  stop(why: string): void {
    if (!this.#loss.signal.aborted) {
      const message = `lease ${this.id} ${why}`;
      this.#loss.abort(new KvError("lease-not-found", "NOT_FOUND", "LEASE_NOT_FOUND", message, {}, { cause: this.#lastError }));
      this.#wake.abort();
    }
  }

  /** @internal Requests a renewal now, which detects whether the lease has ended. */
  renewEarly(): void {
    this.#wake.abort();
  }

  /** Checks the clock, because timers fire late in a paused or busy process. Returns the time until the deadline. */
  #updateLoss(): number {
    const leftMs = this.#sent + 1000 * this.ttl - this.#calls.clock.now();
    if (this.#calls.closed) {
      this.stop("is no longer renewed, because the client is closed");
    } else if (leftMs <= 0) {
      this.stop(`was not renewed within its ttl of ${this.ttl} s`);
    }
    return leftMs;
  }

  /** Signals the loss on time, even if a transport does not honor a renewal's timeout. */
  async #watchDeadline(): Promise<void> {
    while (!this.lost) {
      await this.#sleep(Infinity);
    }
  }

  async #keepAlive(): Promise<void> {
    const { clock } = this.#calls;
    const ttlMs = 1000 * this.ttl;
    for (;;) {
      await this.#sleep(RETRY_MS); // Bounds the rate of retries and early renewals.
      if (this.#lastError === undefined && !this.#wake.signal.aborted) {
        await this.#sleep(this.#sent + ttlMs / 3 - clock.now(), this.#wake.signal);
      }
      this.#wake = new AbortController();

      // The short timeout leaves time for other endpoints if one is frozen.
      const timeoutMs = Math.min(ttlMs / 6, RENEWAL_TIMEOUT_MAX_MS, this.timeLeftMs);
      if (timeoutMs === 0) {
        return;
      }
      const sent = clock.now();
      try {
        const ended = await this.#client.renewLeases([this.id], { timeoutMs, signal: this.signal, headers: this.#headers });
        this.#lastError = undefined;
        if (ended.length > 0) {
          this.#ended = true;
          this.stop("has expired or was revoked");
        } else if (!this.lost) {
          this.#sent = sent;
        }
      } catch (error) {
        this.#lastError = error;
      }
    }
  }

  /** Sleeps, but not beyond the deadline or the loss. */
  #sleep(ms: number, signal: AbortSignal = this.#loss.signal): Promise<void> {
    return this.#calls.sleep(Math.max(Math.min(ms, this.timeLeftMs, TIMER_MAX_MS), 0), signal);
  }
}

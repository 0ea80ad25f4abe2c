// The consumer loop. See "Feeds" in clients/SPECIFICATION.md.

import type { Calls } from "./calls.js";
import type { BaseClient } from "./client.js";
import { KvError } from "./errors.js";
import type { FeedBatch } from "./feed-types.js";
import type { ChangeFeeds } from "./feeds.js";
import { RETRY_MS, type Lease } from "./lease.js";
import { learnLockTtl } from "./lock-ttl.js";
import { LOOP_WAIT_SECONDS, outlast } from "./loops.js";

/** Processes a batch. `signal` aborts if the lease is lost, after which another consumer may receive the batch. */
export type BatchHandler = (batch: FeedBatch, signal: AbortSignal) => unknown;

export interface ConsumeOptions {
  /** Seconds until another consumer takes over if this one dies, rounded up. Defaults to the TTL of a lock. */
  ttl?: number | undefined;
  /** Stops the loop. It does not cancel the running handler. */
  signal?: AbortSignal | undefined;
}

export class Consumer {
  constructor(
    private readonly client: BaseClient,
    private readonly feeds: ChangeFeeds,
    private readonly calls: Calls,
    private readonly name: string,
    private readonly handler: BatchHandler,
    private readonly options: ConsumeOptions,
  ) {}

  async run(): Promise<void> {
    const { calls } = this;
    const { signal } = this.options;
    while (!signal?.aborted) {
      const lease = await outlast(calls, `grant a lease for feed ${this.name}`, signal, () => this.#grant());
      if (lease === undefined) {
        return;
      }
      try {
        await this.#deliver(lease);
      } finally {
        await lease.close().catch(() => undefined); // The lease expires anyway.
      }
      if (!signal?.aborted) {
        await calls.sleep(RETRY_MS, signal);
      }
    }
  }

  async #grant(): Promise<Lease> {
    const { ttl, signal } = this.options;
    const rest = ttl === undefined ? await learnLockTtl(this.calls, { signal }) : { signal };
    return this.client.lease(ttl ?? this.calls.lockTtl, rest);
  }

  /** Delivers batches until the loop is stopped or the lease is lost. */
  async #deliver(lease: Lease): Promise<void> {
    const { feeds, name, handler } = this;
    const signal = AbortSignal.any(this.options.signal ? [this.options.signal, lease.signal] : [lease.signal]);
    while (!signal.aborted) {
      const batch = await this.#call("read", lease, signal, () => feeds.readFeed(name, lease.id, { wait: LOOP_WAIT_SECONDS, signal }));
      if (!batch?.token || lease.lost) {
        continue;
      }

      try {
        await handler(batch, lease.signal);
      } catch (error) {
        // After a loss, the error is probably the cancellation. Any other error recurs when the batch is delivered again.
        if (!lease.lost) {
          throw error;
        }
      }

      // A cancelled handler may have returned without doing its work. A stop ends only the retries of the acknowledgment.
      if (!lease.lost) {
        await this.#call("acknowledge", lease, signal, () => feeds.acknowledgeFeed(name, lease.id, batch.token, { signal: lease.signal }));
      }
    }
  }

  /** Makes a call that needs the feed, and marks the lease as lost if it does not hold the feed. */
  async #call<T>(verb: string, lease: Lease, signal: AbortSignal, call: () => Promise<T>): Promise<T | undefined> {
    try {
      return await outlast(this.calls, `${verb} feed ${this.name}`, signal, call);
    } catch (error) {
      if (!(error instanceof KvError && (error.kind === "lease-not-found" || error.kind === "claim-lost"))) {
        throw error;
      }
      lease.stop(`no longer holds feed ${this.name}`);
      return undefined;
    }
  }
}

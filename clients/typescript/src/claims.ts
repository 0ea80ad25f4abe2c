// Renews the claims of a worker's running handlers, and signals their loss.

import type { Calls } from "./calls.js";
import { KvError } from "./errors.js";
import { finishListeners } from "./finishes.js";
import type { Job } from "./job.js";
import { backOff } from "./loops.js";
import type { JobQueues } from "./queues.js";

/** The most jobs or claims in one call. */
export const CLAIMS_MAX = 100;

/** The claim of a running handler. */
export class RunningClaim {
  readonly #loss = new AbortController();
  #finished = Promise.resolve(false);
  /** True once the claim needs no more renewals. */
  hasEnded = false;

  /** `renewedAt` is when the response to the claim or its last renewal arrived. */
  constructor(
    readonly job: Job,
    public renewedAt: number,
  ) {}

  /** Aborts when the claim is lost. Its reason is a `claim-lost` error. */
  get signal(): AbortSignal {
    return this.#loss.signal;
  }

  /** Whether a transaction has finished the job. Waits for the transactions that are in flight. */
  get finished(): Promise<boolean> {
    return this.#finished;
  }

  /** Records a transaction with the job's finish. */
  finishing(committed: Promise<boolean>): void {
    this.#finished = this.#finished.then((earlier) => earlier || committed);
  }

  /** Signals the loss, unless the claim has ended because the job is finished. A renewal can report that before the commit returns. */
  async end(why: string, cause?: unknown): Promise<void> {
    this.hasEnded = true;
    if (!(await this.#finished)) {
      this.#loss.abort(new KvError("claim-lost", "ABORTED", "CLAIM_LOST", `the claim of job ${this.job.id} ${why}`, {}, { cause }));
    }
  }
}

export class ClaimRenewer {
  readonly #claims = new Set<RunningClaim>();

  constructor(
    private readonly queues: JobQueues,
    private readonly calls: Calls,
    private readonly ttl: number,
  ) {}

  add(job: Job): RunningClaim {
    const claim = new RunningClaim(job, this.calls.clock.now());
    this.#claims.add(claim);
    finishListeners.set(job.claim, (committed) => claim.finishing(committed));
    return claim;
  }

  remove(claim: RunningClaim): void {
    this.#claims.delete(claim);
    finishListeners.delete(claim.job.claim);
  }

  /** Renews all claims after each third of the TTL, and sooner after a failure, until `signal` aborts or the client is closed. */
  async run(signal: AbortSignal): Promise<void> {
    const { calls } = this;
    for (let failures = 0; !signal.aborted && !calls.closed; ) {
      const due = calls.clock.now() + (1000 * this.ttl) / 3;
      const claims = [...this.#claims].filter(({ hasEnded }) => !hasEnded);
      const renewals: Promise<boolean>[] = [];
      while (claims.length > 0) {
        renewals.push(this.#renew(claims.splice(0, CLAIMS_MAX), signal));
      }

      failures = (await Promise.all(renewals)).includes(false) ? failures + 1 : 0;
      if (!signal.aborted) {
        await (failures > 0 ? backOff(calls, failures, signal) : calls.sleep(Math.max(due - calls.clock.now(), 0), signal));
      }
    }
    this.#claims.forEach((claim) => void claim.end("is no longer renewed, because the client is closed"));
  }

  /** Returns false if the call has failed. */
  async #renew(claims: RunningClaim[], signal: AbortSignal): Promise<boolean> {
    const { calls, ttl } = this;
    // The short timeout leaves time for another endpoint if one is frozen.
    const timeoutMs = Math.min((1000 * ttl) / 3, calls.timeoutMs);
    try {
      const lost = await this.queues.renewClaims(claims.map(({ job }) => job), { ttl, timeoutMs, signal });
      for (const claim of claims) {
        claim.renewedAt = calls.clock.now();
        if (lost.includes(claim.job.claim)) {
          void claim.end("has ended");
        }
      }
      return true;
    } catch (error) {
      // A worker that is partitioned from the cluster must assume that another worker has the job by now.
      const expired = claims.filter(({ renewedAt }) => calls.clock.now() - renewedAt >= 1000 * ttl);
      expired.forEach((claim) => void claim.end(`was not renewed within its ttl of ${ttl} s`, error));
      return false;
    }
  }
}

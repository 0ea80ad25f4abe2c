// The worker loop. See "Queues" in clients/SPECIFICATION.md.

import { ttlSeconds } from "./arguments.js";
import type { Calls } from "./calls.js";
import { ClaimRenewer, CLAIMS_MAX, type RunningClaim } from "./claims.js";
import type { BaseClient } from "./client.js";
import { invalid } from "./errors.js";
import { PermanentError, type Job } from "./job.js";
import { LOOP_WAIT_SECONDS, outlast } from "./loops.js";
import type { JobQueues } from "./queues.js";

/** Processes a job. `signal` aborts if the claim is lost, after which another worker may run the job. */
export type JobHandler = (job: Job, signal: AbortSignal) => unknown;

export interface WorkOptions {
  /** The most handlers that run at once. Defaults to 1. */
  concurrency?: number | undefined;
  /** Seconds until a claim expires if the worker dies, rounded up. Defaults to 30. */
  ttl?: number | undefined;
  /** Stops the loop. It does not cancel the running handlers. */
  signal?: AbortSignal | undefined;
}

const TTL_SECONDS = 30;
/** The server keeps only this many bytes of an error. */
const ERROR_LENGTH_MAX = 512;

export class Worker {
  readonly #concurrency: number;
  readonly #ttl: number;
  readonly #stop: AbortSignal | undefined;
  readonly #renewer: ClaimRenewer;
  /** The jobs in progress. These promises never reject. */
  readonly #running = new Set<Promise<void>>();
  /** Wakes the loop when a handler becomes idle. `Promise.race` would leak a reaction per job to a long-running handler. */
  #wake = (): void => undefined;

  constructor(
    private readonly client: BaseClient,
    private readonly queues: JobQueues,
    private readonly calls: Calls,
    private readonly queue: string,
    private readonly handler: JobHandler,
    { concurrency = 1, ttl = TTL_SECONDS, signal }: WorkOptions,
  ) {
    if (!Number.isSafeInteger(concurrency) || concurrency < 1) {
      throw invalid("INVALID_OPTION", `work: concurrency is ${concurrency}; it must be a whole number of at least 1`);
    }
    this.#concurrency = concurrency;
    this.#ttl = ttlSeconds(ttl);
    this.#stop = signal;
    this.#renewer = new ClaimRenewer(queues, calls, this.#ttl);
  }

  async run(): Promise<void> {
    const done = new AbortController();
    const renewals = this.#renewer.run(done.signal);
    try {
      while (!this.#stop?.aborted) {
        const idle = this.#concurrency - this.#running.size;
        if (idle > 0) {
          (await this.#claim(idle))?.forEach((job) => this.#start(job));
        } else {
          await new Promise<void>((resolve) => (this.#wake = resolve));
        }
      }
    } finally {
      await Promise.all(this.#running);
      done.abort();
      await renewals;
    }
  }

  #claim(idle: number): Promise<Job[] | undefined> {
    const options = { limit: Math.min(idle, CLAIMS_MAX), ttl: this.#ttl, wait: LOOP_WAIT_SECONDS, signal: this.#stop };
    return outlast(this.calls, `claim jobs of queue ${this.queue}`, this.#stop, () => this.queues.claimJobs(this.queue, options));
  }

  #start(job: Job): void {
    const claim = this.#renewer.add(job);
    const task = this.#process(claim)
      .catch((error: unknown) => this.#warn(job, "could not be finished or failed", error))
      .finally(() => {
        this.#renewer.remove(claim);
        this.#running.delete(task);
        this.#wake();
      });
    this.#running.add(task);
  }

  async #process(claim: RunningClaim): Promise<void> {
    const { job, signal } = claim;
    const { handler } = this;
    let failure: { error: unknown } | undefined;
    try {
      await handler(job, signal);
    } catch (error) {
      failure = { error };
      this.#warn(job, "failed in its handler", error);
    }

    if (await claim.finished) {
      return;
    }
    // A cancelled handler may have returned without doing its work.
    signal.throwIfAborted();
    if (failure === undefined) {
      await this.client.txn({ do: [{ finish: job }] });
    } else {
      await this.queues.failJob(job, errorText(failure.error), { permanent: failure.error instanceof PermanentError });
    }
  }

  #warn({ id }: Job, what: string, error: unknown): void {
    console.warn(`kvstore: job ${id} of queue ${this.queue} ${what}:`, error);
  }
}

function errorText(error: unknown): string {
  return String((error instanceof Error && error.message) || error).slice(0, ERROR_LENGTH_MAX).toWellFormed();
}

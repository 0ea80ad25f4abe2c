// The calls of QueueService. The methods are not part of `Client`, so that bundlers omit them where they are unused.

import { claimText, expiry, optionalUint, queueName, text } from "./arguments.js";
import { HEDGED_WRITE, type CallOptions, type Calls } from "./calls.js";
import { INTERNALS, type BaseClient } from "./client.js";
import { invalid } from "./errors.js";
import { Job, type Claim } from "./job.js";
import { longPoll, type WaitOptions } from "./long-poll.js";
import { checkHandler } from "./loops.js";
import { CALL, checkOptions, isList, type Schema } from "./options.js";
import { Worker, type JobHandler, type WorkOptions } from "./worker.js";

export interface RenewClaimsOptions extends CallOptions {
  /** Seconds until the claims expire unless they are renewed, rounded up, at most 43,200. Defaults to 30. */
  ttl?: number | undefined;
}

export interface ClaimJobsOptions extends RenewClaimsOptions, WaitOptions {
  /** The most jobs to return, from 1 to 100. Defaults to 1. */
  limit?: number | undefined;
}

export interface FailJobOptions extends CallOptions {
  /** Makes the job a dead letter even if it has deliveries left. */
  permanent?: boolean | undefined;
}

export interface RetryDeadJobsOptions extends CallOptions {
  /** The ids of the jobs. Defaults to all dead letters, whereas an empty list selects none. */
  ids?: Iterable<string> | undefined;
}

export interface ListQueuesOptions extends CallOptions {
  /** Lists only this queue, even if it is empty. */
  queue?: string | undefined;
}

/** The size of a queue. The counts are read one after the other, and each stops at 1,000,000. */
export interface QueueInfo {
  readonly name: string;
  /** The jobs that wait for a worker. */
  readonly due: number;
  /** The jobs that workers have claimed. */
  readonly claimed: number;
  /** The jobs that wait for their delay or backoff. */
  readonly delayed: number;
  /** The dead letters. */
  readonly dead: number;
  /** How long the oldest due job has been due, or 0 if there is none. */
  readonly oldestDueSeconds: number;
}

/** Returns the job queue methods of a client, without sending a request. */
export function jobQueues(client: BaseClient): JobQueues {
  return new JobQueues(client);
}

/** Processes and inspects the jobs that `enqueue` and transactions add. */
export class JobQueues {
  readonly #client: BaseClient;
  readonly #calls: Calls;

  /** @internal */
  constructor(client: BaseClient) {
    this.#client = client;
    this.#calls = client[INTERNALS]();
  }

  /**
   * Passes the jobs of a queue to `handler`, and renews each claim while its handler runs. If the handler returns, the loop
   * finishes the job, unless the handler has done so in a transaction. If the handler throws, the loop logs the error with
   * `console.warn`, and fails the job.
   *
   * The loop outlasts outages and overload. It resolves after `signal` has aborted, and throws if it cannot claim jobs for
   * another reason, such as a missing permission. In both cases, it first waits for the running handlers.
   */
  async work(queue: string, handler: JobHandler, options: WorkOptions = {}): Promise<void> {
    checkOptions("work", options, { concurrency: "other", ttl: "other", signal: "other" } satisfies Schema<WorkOptions>);
    checkHandler("work", handler);
    return new Worker(this.#client, this, this.#calls, queueName(queue), handler, options).run();
  }

  /** Claims due jobs, oldest first, and waits if there are none. Returns an empty list if no job becomes due in time. */
  async claimJobs(queue: string, options: ClaimJobsOptions = {}): Promise<Job[]> {
    checkOptions("claimJobs", options, { limit: "other", ttl: "other", wait: "other", ...CALL } satisfies Schema<ClaimJobsOptions>);
    const request = { queue: queueName(queue), limit: optionalUint("limit", options.limit), ...expiry(options) };
    return (await longPoll(this.#calls, "claimJobs", request, options)).jobs.map((job) => new Job(queue, job));
  }

  /** Extends up to 100 claims. Returns the claims that have ended. */
  async renewClaims(jobs: Iterable<Claim>, options: RenewClaimsOptions = {}): Promise<string[]> {
    checkOptions("renewClaims", options, { ttl: "other", ...CALL } satisfies Schema<RenewClaimsOptions>);
    if (!isList(jobs)) {
      throw invalid("INVALID_REQUEST", "jobs must be a list of jobs or claims");
    }
    const request = { claims: Array.from(jobs, claimText), ...expiry(options) };
    return (await this.#calls.write("renewClaims", request, options, HEDGED_WRITE)).lost;
  }

  /**
   * Ends a claim without finishing its job, which returns after its backoff. Returns true if the job has become a dead letter
   * instead. Throws `claim-lost` if the claim has ended, which includes a retry after a lost response.
   */
  async failJob(job: Claim, message: string, options: FailJobOptions = {}): Promise<boolean> {
    checkOptions("failJob", options, { permanent: "flag", ...CALL } satisfies Schema<FailJobOptions>);
    const request = { claim: claimText(job), error: text(message, "the message", "INVALID_REQUEST"), permanent: options.permanent === true };
    return (await this.#calls.write("failJob", request, options)).dead;
  }

  /** Enqueues dead letters again, each with all of its deliveries, and returns their number. `timeoutMs` applies to each page. */
  async retryDeadJobs(queue: string, options: RetryDeadJobsOptions = {}): Promise<number> {
    checkOptions("retryDeadJobs", options, { ids: "list", ...CALL } satisfies Schema<RetryDeadJobsOptions>);
    const ids = Array.from(options.ids ?? [], (id) => text(id, "a job's id", "INVALID_REQUEST"));
    const request = { queue: queueName(queue), ids, pageToken: "" };
    if (options.ids && ids.length === 0) {
      return 0; // The server would retry all dead letters.
    }

    let retried = 0;
    do {
      const page = await this.#calls.write("retryDeadJobs", request, options);
      retried += page.retried;
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return retried;
  }

  /** Iterates over the queues that have jobs or dead letters. `timeoutMs` applies to each page. */
  async *listQueues(options: ListQueuesOptions = {}): AsyncGenerator<QueueInfo, void, undefined> {
    checkOptions("listQueues", options, { queue: "other", ...CALL } satisfies Schema<ListQueuesOptions>);
    const request = { queue: queueName(options.queue ?? ""), pageToken: "" };
    do {
      const page = await this.#calls.read("listQueues", request, options);
      for (const { name, due, claimed, delayed, dead, oldestDueSeconds } of page.queues) {
        this.#calls.check(options.signal);
        yield { name, due, claimed, delayed, dead, oldestDueSeconds };
      }
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
  }
}

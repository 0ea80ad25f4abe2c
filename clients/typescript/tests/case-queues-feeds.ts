// The conformance steps of queues and feeds.

import type { BaseClient } from "../src/client.js";
import type { FeedBatch, FeedChange } from "../src/feed-types.js";
import type { ChangeFeeds, changeFeeds, CreateFeedOptions } from "../src/feeds.js";
import type { Job, PermanentError } from "../src/job.js";
import type { jobQueues } from "../src/queues.js";
import { camelCase, fields, snakeCase, type Fields } from "./case-fields.js";

export interface QueueAndFeedFunctions {
  changeFeeds: typeof changeFeeds;
  jobQueues: typeof jobQueues;
  PermanentError: typeof PermanentError;
}

/** A loop that does not receive what its step expects is stopped after this time, so that the step fails instead of hanging. */
const LOOP_TIMEOUT_MS = 60_000;

/** Returns `undefined` if `op` is not a step of queues. */
export async function performQueues(client: BaseClient, op: string, given: Fields, functions: QueueAndFeedFunctions): Promise<Fields | undefined> {
  const { queue, value, claim, claims, message, ...rest } = given as Fields & Record<"queue" | "value" | "claim" | "message", string>;
  const options = camelCase(rest);
  const queues = functions.jobQueues(client);

  switch (op) {
    case "enqueue":
      return { id: await client.enqueueText(queue, value, options) };
    case "claim_jobs":
      return listedJobs(await queues.claimJobs(queue, options));
    case "renew_claims":
      return { lost: await queues.renewClaims(claims as string[], options) };
    case "fail_job":
      return { dead: await queues.failJob(claim, message, options) };
    case "retry_dead_jobs":
      return { retried: await queues.retryDeadJobs(queue, options) };
    case "list_queues":
      return snakeCase((await Array.fromAsync(queues.listQueues({ queue })))[0] ?? { missing: true });
    case "work":
      return work(client, queue, rest, functions);
    default:
      return undefined;
  }
}

/** Returns `undefined` if `op` is not a step of feeds. */
export async function performFeeds(feeds: ChangeFeeds, op: string, given: Fields): Promise<Fields | undefined> {
  const { name, lease, token, ...rest } = given as Fields & { name: string; lease: bigint; token: string };
  const options = camelCase(rest);

  switch (op) {
    case "create_feed":
      return { created: await feeds.createFeed(name, options as unknown as CreateFeedOptions) };
    case "delete_feed":
      return { deleted: await feeds.deleteFeed(name) };
    case "list_feeds":
      return snakeCase((await feeds.listFeeds()).find((feed) => feed.name === name) ?? { missing: true });
    case "read_feed": {
      const { changes, ...batch } = await feeds.readFeed(name, lease, options);
      return { ...batch, ...listedChanges(changes) };
    }
    case "acknowledge_feed":
      await feeds.acknowledgeFeed(name, lease, token);
      return {};
    case "consume":
      return consume(feeds, name, rest["changes"] as number);
    default:
      return undefined;
  }
}

async function work(client: BaseClient, queue: string, given: Fields, functions: QueueAndFeedFunctions): Promise<Fields> {
  const { calls, failures, permanent, counter } = given as { calls: number; failures: number; permanent?: boolean; counter?: string };
  const jobs: Job[] = [];
  const stop = new AbortController();

  const handler = async (job: Job): Promise<void> => {
    if (jobs.push(job) === calls) {
      stop.abort();
    }
    if (job.deliveries <= failures) {
      throw permanent ? new functions.PermanentError("failed") : new Error("failed");
    }
    if (counter !== undefined) {
      await client.transact((t) => {
        t.add(counter);
        t.finish(job);
      });
    }
  };
  await runLoop(stop, (signal) => functions.jobQueues(client).work(queue, handler, { signal }));
  return listedJobs(jobs);
}

async function consume(feeds: ChangeFeeds, name: string, count: number): Promise<Fields> {
  const changes: FeedChange[] = [];
  let resets = 0;
  const stop = new AbortController();

  const handler = (batch: FeedBatch): void => {
    resets += batch.reset ? 1 : 0;
    if (changes.push(...batch.changes) >= count && !batch.partial) {
      stop.abort();
    }
  };
  await runLoop(stop, (signal) => feeds.consume(name, handler, { signal }));
  return { resets, ...listedChanges(changes) };
}

async function runLoop(stop: AbortController, loop: (signal: AbortSignal) => Promise<void>): Promise<void> {
  const timeout = AbortSignal.timeout(LOOP_TIMEOUT_MS);
  await loop(AbortSignal.any([stop.signal, timeout]));
  timeout.throwIfAborted();
}

function listedJobs(jobs: Job[]): Fields {
  const items = jobs.map(({ text, time, ...rest }) => ({ ...snakeCase(rest), value: text, time_ms: time.getTime() }));
  return { items, count: items.length };
}

function listedChanges(changes: readonly FeedChange[]): Fields {
  const sorted = changes.toSorted((a, b) => Number(a.key > b.key) - Number(a.key < b.key));
  const items = sorted.map((change) => {
    const { kind, key, version, time } = change;
    return { kind, key, version, time_ms: time?.getTime() ?? 0, ...(change.kind === "put" && fields(change.entry)) };
  });
  return { items, count: items.length };
}

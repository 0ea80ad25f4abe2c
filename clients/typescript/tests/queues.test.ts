// Tests the worker loop and typed jobs against a running server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test, type TestContext } from "node:test";

import { z } from "zod";

import { jobQueues, typed, type Job, type JobHandler, type KvError, type WorkOptions } from "../src/node.js";
import { until } from "./fake.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const queues = jobQueues(kv);

async function counts(queue: string): Promise<number[]> {
  const [info] = await Array.fromAsync(queues.listQueues({ queue }));
  return [info!.due, info!.claimed, info!.delayed, info!.dead];
}

/** Starts a worker with its own client, and counts its successful renewals. */
function startWorker(t: TestContext, queue: string, handler: JobHandler, options: WorkOptions = {}) {
  const stop = new AbortController();
  const seen = { renewals: 0, hasReturned: false };
  const client = testServer.connect({ hook: (method) => ({ end: (error) => void (method === "RenewClaims" && !error && seen.renewals++) }) });
  t.after(() => client.close());

  const warn = t.mock.method(console, "warn", () => undefined);
  const done = jobQueues(client).work(queue, handler, { ...options, signal: stop.signal }).then(() => void (seen.hasReturned = true));
  done.catch(() => undefined); // After a failed test, closing the client ends the loop.
  return { seen, warnings: () => warn.mock.callCount(), stop: () => (stop.abort(), done) };
}

describe("the worker loop", { timeout: 120_000 }, () => {
  test("a handler that outlasts the claim's ttl keeps its job", async (t) => {
    await kv.enqueue("slow", 1);
    const signals: AbortSignal[] = [];
    const release = Promise.withResolvers<void>();
    // The idle handler would receive the job if its claim expired.
    const worker = startWorker(t, "slow", (_job, signal) => (signals.push(signal), release.promise), { ttl: 3, concurrency: 2 });

    await until("renewals for more than the ttl", () => worker.seen.renewals >= 5);
    assert.deepEqual(signals.map(({ aborted }) => aborted), [false]);
    release.resolve();
    await worker.stop();
    assert.deepEqual([await counts("slow"), worker.warnings()], [[0, 0, 0, 0], 0]);
  });

  test("a lost claim cancels the handler and applies no effect", async (t) => {
    await kv.enqueue("lost", 1, { backoff: 3600 });
    const claimed = Promise.withResolvers<Job>();
    const kinds: string[] = [];
    const handler: JobHandler = async (job, signal) => {
      claimed.resolve(job);
      await once(signal, "abort");
      const commit = kv.transact((txn) => (txn.put("lost/effect", 1), txn.finish(job)));
      kinds.push((signal.reason as KvError).kind, await commit.then(() => "committed", (error: KvError) => error.kind));
    };
    const worker = startWorker(t, "lost", handler, { ttl: 3 });

    await queues.failJob(await claimed.promise, "taken away");
    await until("the cancellation", () => kinds.length > 0);
    await worker.stop();
    assert.deepEqual(kinds, ["claim-lost", "claim-lost"]);
    assert.equal(await kv.get("lost/effect"), undefined);
    assert.deepEqual([await counts("lost"), worker.warnings()], [[0, 0, 1, 0], 1]);
  });

  test("stopping waits for a running handler, renews its claim and claims no more jobs", async (t) => {
    await kv.enqueue("stop", 1);
    const claimed = Promise.withResolvers<AbortSignal>();
    const release = Promise.withResolvers<void>();
    const worker = startWorker(t, "stop", (_job, signal) => (claimed.resolve(signal), release.promise), { ttl: 3 });

    const signal = await claimed.promise;
    await kv.enqueue("stop", 2);
    const stopped = worker.stop();
    const { renewals } = worker.seen;
    await until("renewals after the stop", () => worker.seen.renewals >= renewals + 2);
    assert.deepEqual([worker.seen.hasReturned, signal.aborted], [false, false]);

    release.resolve();
    await stopped;
    assert.deepEqual(await counts("stop"), [1, 0, 0, 0]);
  });
});

test("a typed view validates the jobs that it enqueues and decodes", async () => {
  const mail = z.object({ to: z.string(), urgent: z.boolean().default(false) });
  const [mails, checkedMails] = [typed(kv, mail), typed(kv, mail.refine(async () => true))];
  await assert.rejects(mails.enqueue("typed", { to: 1 } as never), { reason: "TYPE_MISMATCH" });

  const id = await mails.enqueue("typed", { to: "ada" });
  await kv.transact((t) => Promise.all([mails.in(t).enqueue("typed", { to: "bob" }), checkedMails.in(t).enqueue("typed", { to: "eve" })]));
  const jobs: Job[] = [];
  await until("three jobs", async () => jobs.push(...(await queues.claimJobs("typed", { limit: 3, wait: 1 }))) === 3);

  assert.deepEqual(jobs.map((job) => job.json<{ to: string }>().to).sort(), ["ada", "bob", "eve"]);
  const first = jobs.find((job) => job.id === id)!;
  assert.deepEqual(await mails.decodeJob(first), { to: "ada", urgent: false });
  await assert.rejects(typed(kv, z.number()).decodeJob(first), { reason: "TYPE_MISMATCH" });
});

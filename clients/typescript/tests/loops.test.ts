// Tests the calls and loops of queues and feeds under faults, on a scripted server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { beforeEach, describe, test, type TestContext } from "node:test";

import { Code } from "@connectrpc/connect";

import { SYSTEM_CLOCK } from "../src/calls.js";
import { changeFeeds, jobQueues, type JobHandler, type KvError } from "../src/node.js";
import { fake, hang, refusal, TestClient, TestClock, until, type Handlers } from "./fake.js";

const OUTAGE = refusal(Code.Unavailable, "NO_QUORUM");
/** More than the attempts of one call. */
const OUTAGE_ATTEMPTS = 15;

const open = (endpoints: string): TestClient => new TestClient({ endpoints }, { ...SYSTEM_CLOCK, random: () => 0 });

/** Delivers one job, and then waits. */
function oneJob(): NonNullable<Handlers["claimJobs"]> {
  let calls = 0;
  return (request, context) => (calls++ === 0 ? { jobs: [{ id: "j", value: "1", claim: "c" }] } : hang(request, context));
}

describe("on a scripted server", { timeout: 60_000 }, () => {
  beforeEach((t) => void (t as TestContext).mock.method(console, "warn", () => undefined));

  test("a long poll adds its wait to the timeout, and a retry asks for the rest of the wait", async () => {
    const seen: [wait: number | undefined, timeoutSeconds: number][] = [];
    await using server = await fake({
      claimJobs({ wait }, context) {
        if (seen.push([wait, Math.ceil(context.timeoutMs()! / 5000) * 5]) === 1) throw refusal(Code.Unavailable, "NOT_SERVING", 20_000);
        return {};
      },
    });
    using kv = new TestClient({ endpoints: server.url }, new TestClock(0));
    assert.deepEqual(await jobQueues(kv).claimJobs("q"), []);
    assert.deepEqual(seen, [[undefined, 35], [10, 15]]);
  });

  test("retryDeadJobs and listQueues read all pages, and an empty list of ids retries nothing", async () => {
    await using server = await fake({
      retryDeadJobs: ({ pageToken }) => ({ retried: 2, nextPageToken: pageToken ? "" : "next" }),
      listQueues: ({ pageToken }) => ({ queues: [{ name: pageToken || "first" }], nextPageToken: pageToken ? "" : "next" }),
    });
    using kv = open(server.url);
    const queues = jobQueues(kv);
    assert.deepEqual([await queues.retryDeadJobs("q"), await queues.retryDeadJobs("q", { ids: [] })], [4, 0]);
    assert.deepEqual(await Array.fromAsync(queues.listQueues(), ({ name }) => name), ["first", "next"]);
  });

  test("a worker outlasts an outage, and ends at any other error", async () => {
    let attempts = 0;
    await using server = await fake({ claimJobs: () => Promise.reject(attempts++ < OUTAGE_ATTEMPTS ? OUTAGE : refusal(Code.PermissionDenied, "NOT_ALLOWED")) });
    using kv = open(server.url);
    await assert.rejects(jobQueues(kv).work("q", () => undefined), { kind: "permission-denied" });
  });

  test("a handler is cancelled, and its job not finished, if the renewals fail for the whole ttl", async () => {
    let commits = 0;
    await using server = await fake({ claimJobs: oneJob(), renewClaims: hang, txn: () => (commits++, {}) });
    using kv = open(server.url);
    const stop = new AbortController();
    const handler: JobHandler = (_job, signal) => once(signal, "abort").then(() => stop.abort(signal.reason));

    await jobQueues(kv).work("q", handler, { ttl: 1, signal: stop.signal });
    assert.deepEqual([(stop.signal.reason as KvError).kind, commits], ["claim-lost", 0]);
  });

  test("closing the client cancels the handlers and ends the worker", async () => {
    await using server = await fake({ claimJobs: oneJob() });
    using kv = open(server.url);
    const handler: JobHandler = (_job, signal) => (kv.close(), once(signal, "abort"));
    await assert.rejects(jobQueues(kv).work("q", handler), /the client is closed/);
  });

  test("a handler's own finish is not repeated, and is not taken for a loss if a renewal reports it first", async () => {
    let commits = 0;
    let hasRenewed = false;
    await using server = await fake({
      claimJobs: oneJob(),
      renewClaims: ({ claims }) => ({ lost: claims }),
      txn: async () => (commits++, await until("the renewal's response", () => hasRenewed), { succeeded: true }),
    });
    using kv = new TestClient({ endpoints: server.url, hook: (method) => ({ end: () => void (hasRenewed ||= method === "RenewClaims") }) }, SYSTEM_CLOCK);
    const stop = new AbortController();
    let signal: AbortSignal | undefined;
    const handler: JobHandler = (job, given) => ((signal = given), stop.abort(), kv.txn({ do: [{ finish: job.claim }] }));

    await jobQueues(kv).work("q", handler, { ttl: 3, signal: stop.signal });
    assert.deepEqual([commits, signal?.aborted], [1, false]);
  });

  test("a consumer retries an acknowledgment during an outage, and takes a new lease after CLAIM_LOST", async () => {
    let [granted, attempts] = [0n, 0];
    const revoked: bigint[] = [];
    await using server = await fake({
      grantLease: () => ({ id: ++granted }),
      revokeLease: ({ id }) => ({ revoked: revoked.push(id) > 0 }),
      readFeed: ({ lease }) => ({ token: `t${lease}` }),
      acknowledgeFeed: ({ lease }) => (lease > 1n ? {} : Promise.reject(attempts++ < OUTAGE_ATTEMPTS ? OUTAGE : refusal(Code.Aborted, "CLAIM_LOST"))),
    });
    using kv = open(server.url);
    const stop = new AbortController();
    const tokens: string[] = [];

    await changeFeeds(kv).consume("f", ({ token }) => tokens.push(token) === 2 && stop.abort(), { ttl: 600, signal: stop.signal });
    assert.deepEqual([tokens, revoked], [["t1", "t2"], [1n, 2n]]);
  });
});

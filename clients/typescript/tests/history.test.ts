// Key history, rollbacks and comments.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code, ConnectError } from "@connectrpc/connect";

import { ErrorInfoSchema } from "../gen/google/rpc/error_details_pb.js";
import type { RollbackRequest } from "../gen/kvstore/v1/kv_pb.js";
import { Client, keyHistory, type KvError } from "../src/node.js";
import { fake, refusal } from "./fake.js";
import { testServer } from "./server.js";

const connect = (url: string): Client => new Client({ endpoints: url, routing: false, timeoutMs: 30_000 });

test("unsafe arguments are rejected", async () => {
  await using server = await fake({});
  using kv = connect(server.url);
  const past = keyHistory(kv);

  // @ts-expect-error: the condition is missing
  await assert.rejects(past.rollback("a", 1n, { ifVersion: undefined }), /not a version.*ifUnchanged/);
  await assert.rejects(past.rollback("a", 1n, {} as never), /needs ifUnchanged or ifVersion/);
  await assert.rejects(past.rollback("a", 0n, { ifVersion: 1n }), /toVersion is 0n/);
  await assert.rejects(past.planRollback("a", new Date("yesterday")), /valid Date/);
  await assert.rejects(past.disableHistory({ pattern: "" }), /pattern is empty/);
  await assert.rejects(past.purgeHistoryPrefix(""), /set all/);
  // @ts-expect-error: a touch creates no version
  await assert.rejects(kv.touch("a", 1, { comment: "why" }), /unknown option "comment"/);
});

test("enableHistory waits for its policy", async () => {
  let polls = 0;
  const listHistoryPolicies = () => ({ policies: [{ prefix: "o/", ready: true }, { prefix: "p/", ready: ++polls === 2 }] });
  await using server = await fake({ enableHistory: () => ({ policy: {} }), listHistoryPolicies });
  using kv = connect(server.url);

  const policy = await keyHistory(kv).enableHistory("p/");

  assert.deepEqual([policy.prefix, policy.ready], ["p/", true]);
});

test("applyRollback retries a page and reports its progress", async () => {
  const step = (key: string) => ({ key, toVersion: 0n, ifVersion: 1n });
  const pages = [{ steps: [step("a"), step("b")], nextPageToken: "1" }, { unreachableKeys: ["c"], nextPageToken: "2" }, { steps: [step("d")] }];
  const errors = [refusal(Code.Unavailable, "OUTCOME_UNKNOWN"), undefined, refusal(Code.Aborted, "VERSION_MISMATCH")];
  const ids: unknown[] = [];
  const rollback = ({ requestId }: RollbackRequest) => {
    const error = errors[ids.push(requestId) - 1];
    return error === undefined ? {} : Promise.reject(error);
  };
  await using server = await fake({ planRollback: ({ pageToken }) => pages[Number(pageToken)] ?? {}, rollback });
  using kv = connect(server.url);
  const past = keyHistory(kv);

  const plan = await past.planRollback("", new Date());
  await assert.rejects(past.applyRollback(plan), /skipUnreachable/);
  await assert.rejects(
    past.applyRollback(plan, { skipUnreachable: true }),
    ({ kind, metadata }: KvError) => kind === "version-mismatch" && metadata["restored"] === "2",
  );

  assert.equal(ids[0], ids[1]);
  assert.notEqual(ids[1], ids[2]);
});

test("enableHistory waits for a pattern and logs the warning", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const listHistoryPolicies = () => ({ policies: [{ prefix: "*/", pattern: "*/", ready: true }] });
  await using server = await fake({ enableHistory: () => ({ warning: "a probable mistake" }), listHistoryPolicies });
  using kv = connect(server.url);

  assert.equal((await keyHistory(kv).enableHistory({ pattern: "*/" })).pattern, "*/");
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /a probable mistake/);
});

test("a prefix purge adds up its pages", async () => {
  const pages = [{ purged: 2, nextPageToken: "1" }, { purged: 3 }];
  await using server = await fake({ purgeHistory: ({ pageToken }) => pages[Number(pageToken)] ?? {} });
  using kv = connect(server.url);

  assert.equal(await keyHistory(kv).purgeHistoryPrefix("", { all: true }), 5);
});

test("applyRollback passes on the TTL of each step", async () => {
  const ttls = [undefined, 0, 60];
  const steps = ttls.map((ttl) => ({ key: "a", toVersion: 1n, ifVersion: 2n, ttl }));
  const sent: unknown[] = [];
  const rollback = (request: RollbackRequest) => {
    sent.push(...request.steps.map(({ ttl }) => ttl));
    return {};
  };
  await using server = await fake({ planRollback: () => ({ steps, approximate: true }), rollback });
  using kv = connect(server.url);

  const plan = await keyHistory(kv).planRollback("", new Date());
  await keyHistory(kv).applyRollback(plan);

  assert.deepEqual([plan.approximate, sent], [true, ttls]);
});

function overQuota(): ConnectError {
  const info = { desc: ErrorInfoSchema, value: { reason: "QUOTA", domain: "kvstore", metadata: { tenant: "t/" } } };
  return new ConnectError("the tenant is full", Code.ResourceExhausted, undefined, [info]);
}

// A rollback succeeds for each "+" and exceeds the quota for each "-". The last outcome repeats.
for (const [outcomes, keys, expected] of [
  ["-+-+", "abaa", 2],
  ["--", "ab", "QUOTA after 0"],
  ["-+-", `ab${"a".repeat(12)}`, "QUOTA after 1"],
] as const) {
  test(`applyRollback defers pages over quota: ${outcomes}`, async () => {
    const sent: RollbackRequest[] = [];
    const rollback = (request: RollbackRequest) => {
      const outcome = outcomes[sent.push(request) - 1] ?? outcomes.at(-1);
      return outcome === "+" ? {} : Promise.reject(overQuota());
    };
    await using server = await fake({ rollback });
    using kv = connect(server.url);
    const pages = ["a", "b"].map((key) => [{ key, toVersion: 1n, ifVersion: 2n }]);

    const result = await keyHistory(kv)
      .applyRollback({ pages, unreachableKeys: [], leasedKeys: [] })
      .catch(({ reason, metadata }: KvError) => `${reason} after ${metadata["restored"]}`);

    assert.equal(result, expected);
    assert.equal(sent.map(({ steps }) => steps[0]?.key).join(""), keys);
    assert.equal(new Set(sent.map(({ requestId }) => requestId)).size, keys.length);
  });
}

test("a node records and rolls back", async () => {
  using kv = connect(testServer.grpc);
  const past = keyHistory(kv);
  const first = await kv.putText("c/a", "[ 1 ]", { ttl: 3600 });
  const policy = await past.enableHistory("c/", { versions: 9, keep: 3600 });
  assert.deepEqual([policy.ready, policy.versions, policy.keep], [true, 9, 3600]);

  const second = await kv.putRaw("c/a", Uint8Array.of(255), { comment: "break" });
  await kv.transact((t) => t.delete("c/a"), { comment: "remove" });
  await kv.transact((t) => Promise.all([t.get("c/a"), t.get("c/b")]), { comment: "no write" });

  await assert.rejects(past.rollback("c/a", first, { ifVersion: second }), { kind: "version-mismatch" });
  const newest = await past.getVersion("c/a", await past.rollback("c/a", first, { ifUnchanged: undefined, ttl: 0, comment: "fix" }));
  assert.ok(newest?.entry);
  assert.deepEqual([newest.entry.text, newest.entry.ttl, newest.restoredVersion], ["[ 1 ]", undefined, first]);

  const changes = [];
  for await (const { operation, comment, entry } of past.historyPrefix("c/", { pageSize: 3 })) {
    assert.equal(entry === undefined, operation === "delete");
    changes.push(`${operation}:${comment}`);
  }
  assert.deepEqual(changes, ["rollback:fix", "delete:remove", "put:break", "existing:"]);

  await past.getAt("c/a", newest.time); // Dates all later writes after that time.
  await kv.batchPut({ "c/a": 2, "c/b": 3 });
  assert.equal(await past.applyRollback(await past.planRollback("c/", newest.time)), 2);
  assert.deepEqual((await kv.batchGet(["c/a", "c/b"])).map(({ text }) => text), ["[ 1 ]"]);

  assert.equal(await past.purgeHistory("c/a"), 5);
  assert.equal(await past.getVersion("c/a", first), undefined);
  assert.equal(await past.disableHistory("c/"), true);
});

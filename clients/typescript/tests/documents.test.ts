// Tests the cluster version check, paged queries and typed errors. The conformance suite covers the calls' results.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code } from "@connectrpc/connect";

import { EventKind, type PutOperation } from "../gen/kvstore/v1/kv_pb.js";
import { applyChange, type Entry, type FieldTest } from "../src/node.js";
import { fake, refusal, TestClient, TestClock } from "./fake.js";

const ADULT: FieldTest = { pointer: "/age", op: ">=", value: 18 };
const getRing = () => ({ clusterVersion: 3 });
const open = (endpoints: string): TestClient => new TestClient({ endpoints }, new TestClock());

const NEW_CALLS: ((kv: TestClient) => Promise<unknown>)[] = [
  (kv) => kv.put("a", 1, { lease: 0n }),
  (kv) => kv.put("a", 1, { keepTtl: true }),
  (kv) => kv.get("a", { pointer: "" }),
  (kv) => kv.touch("a", 1),
  (kv) => kv.mergePatch("a", {}),
  (kv) => kv.count(),
  (kv) => kv.range({ filter: [ADULT] }).next(),
  (kv) => kv.scan({ fields: ["/a"] }).next(),
  (kv) => kv.listFolder().next(),
  (kv) => kv.watch({ filter: [ADULT] }).next(),
  (kv) => kv.txn({ when: [{ key: "a", field: ADULT }] }),
  (kv) => kv.txn({ when: [{ key: "a", lease: 1n }] }),
  (kv) => kv.txn({ do: [{ add: "a", ttl: 1 }] }),
  (kv) => kv.txn({ do: [{ add: "a", pointer: "/n" }] }),
  (kv) => kv.txn({ otherwise: [{ touch: "a", ttl: null }] }),
  (kv) => kv.transact((t) => t.put("a", 1, { lease: 1n })),
  (kv) => kv.grantLease(1),
  (kv) => kv.lock("a"),
];

test("a server without GetRing receives no new field", async () => {
  await using server = await fake({});
  const clock = new TestClock();
  const sleep = clock.sleep.bind(clock);
  clock.sleep = () => sleep(2_500); // Skips the repeated checks.
  using kv = new TestClient({ endpoints: server.url }, clock);
  for (const call of NEW_CALLS) {
    await assert.rejects(call(kv), { kind: "unsupported", message: /kvstore cluster upgrade/ }, String(call));
  }
});

test("the version check waits for a starting node, and caches only success", async () => {
  const versions: number[] = [];
  let puts = 0n;
  await using server = await fake({ getRing: () => ({ clusterVersion: versions.shift() ?? 2 }), put: () => ({ version: ++puts }) });
  using kv = open(server.url);
  await assert.rejects(kv.put("a", 1, { lease: 1n }), { kind: "unsupported" });
  assert.equal(await kv.put("a", 1), 1n);
  versions.push(0, 1, 3);
  assert.equal(await kv.put("a", 1, { lease: 1n }), 2n);
  assert.equal(await kv.put("a", 1, { lease: 1n }), 3n);
});

test("queries continue after empty pages, and folders are in UTF-8 order", async () => {
  await using server = await fake({
    getRing,
    range: ({ pageToken }) => (pageToken ? { items: [{ key: "a" }, { key: "\u{1f600}" }], prefixes: ["\uffff/"] } : { nextPageToken: "t" }),
    count: ({ pageToken }) => (pageToken ? { count: 3n } : { count: 2n, nextPageToken: "t" }),
  });
  using kv = open(server.url);
  assert.equal((await kv.scan({ filter: [ADULT] }).next()).value?.key, "a");
  assert.equal(await kv.count(), 5);
  const names = [];
  for await (const item of kv.listFolder()) {
    names.push(typeof item === "string" ? item : item.key);
  }
  assert.deepEqual(names, ["a", "\uffff/", "\u{1f600}"]);
});

for (const [code, reason, kind] of [
  [Code.NotFound, "KEY_NOT_FOUND", "key-not-found"],
  [Code.NotFound, "FIELD_NOT_FOUND", "field-not-found"],
  [Code.NotFound, "LEASE_NOT_FOUND", "lease-not-found"],
  [Code.FailedPrecondition, "PATCH_FAILED", "patch-failed"],
] as const) {
  test(`${kind} resolves an unknown outcome`, async () => {
    const errors = [refusal(Code.DeadlineExceeded, "OUTCOME_UNKNOWN"), refusal(code, reason)];
    await using server = await fake({ getRing, txn: () => Promise.reject(errors.shift()) });
    using kv = open(server.url);
    await assert.rejects(kv.txn({ do: [{ mergePatch: "a", value: {} }] }), { kind });
  });
}

test("a filtered watch drops an unmatched key", async () => {
  await using server = await fake({
    getRing,
    async *watch({ filter, fields }) {
      assert.deepEqual([filter[0]?.test, fields], [{ case: "greaterOrEqual", value: "18" }, ["/name"]]);
      yield { events: [EventKind.PUT, EventKind.UNMATCHED].map((kind, n) => ({ kind, item: { key: "a", version: BigInt(n + 1) } })) };
    },
  });
  using kv = open(server.url);
  const mirror = new Map<string, Entry>();
  const seen = [];
  for await (const change of kv.watch({ filter: [ADULT], fields: ["/name"] })) {
    applyChange(mirror, change);
    if (seen.push(`${change.kind} ${mirror.size}`) === 2) break;
  }
  assert.deepEqual(seen, ["put 1", "unmatched 0"]);
});

test("keepTtl in transact follows buffered writes", async () => {
  let puts: PutOperation[] = [];
  await using server = await fake({
    getRing,
    txn({ operations }) {
      puts = operations.map(({ kind }) => kind.value as PutOperation);
      return { succeeded: true };
    },
  });
  using kv = open(server.url);
  await kv.transact((t) => {
    t.put("a", 1, { lease: 7n });
    t.delete("b");
    for (const key of "ac") t.put(key, 2, { keepTtl: true });
    assert.throws(() => t.put("b", 2, { keepTtl: true }), { kind: "key-not-found" });
  });
  assert.deepEqual(puts.map(({ lease, keepTtl }) => [lease, keepTtl]), [[7n, false], [undefined, undefined], [undefined, true]]);
});

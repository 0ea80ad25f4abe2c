// Tests paged queries and typed errors. The conformance suite covers the calls' results.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code } from "@connectrpc/connect";

import { EventKind, type PutOperation } from "../gen/kvstore/v1/kv_pb.js";
import { applyChange, type Entry, type FieldTest } from "../src/node.js";
import { fake, refusal, TestClient, TestClock } from "./fake.js";

const ADULT: FieldTest = { pointer: "/age", op: ">=", value: 18 };
const open = (endpoints: string): TestClient => new TestClient({ endpoints }, new TestClock());

test("queries continue after empty pages, and folders are in UTF-8 order", async () => {
  await using server = await fake({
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
    await using server = await fake({ txn: () => Promise.reject(errors.shift()) });
    using kv = open(server.url);
    await assert.rejects(kv.txn({ do: [{ mergePatch: "a", value: {} }] }), { kind });
  });
}

test("a filtered watch drops an unmatched key", async () => {
  await using server = await fake({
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

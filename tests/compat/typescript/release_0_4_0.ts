// An application written for release 0.4.0. Never edit it: if it fails, fix the client.

import assert from "node:assert/strict";

import { Client, type IndexInfo, KvError, type QueryPlan } from "@kvstore/client";

const kv = new Client({ timeoutMs: 60_000 });
await kv.batchPut({
  "order/1": { total: 30, tags: ["gift"] },
  "order/2": { total: 10, tags: [] },
  "order/3": { total: 20, tags: ["gift"] },
});

const byTotal = { prefix: "order/", orderBy: "/total" };
await assert.rejects(kv.queryPage(byTotal), (error) => error instanceof KvError && "command" in error.metadata);

const index: IndexInfo = await kv.createIndex("by-total", { prefix: "order/", fields: ["/total"] });
assert.equal((await kv.listIndexes())[0]?.name, index.name);
const plan: QueryPlan = await kv.explain(byTotal);
assert.deepEqual(plan.indexes, ["by-total"]);

const gifts: string[] = [];
for await (const entry of kv.query({ ...byTotal, filter: [{ pointer: "/tags", op: "contains", value: "gift" }] })) {
  gifts.push(entry.key);
}
assert.deepEqual(gifts, ["order/3", "order/1"]);
assert.equal(await kv.queryCount({ prefix: "order/", filter: [{ pointer: "/total", op: "oneOf", value: [10, 30] }] }), 2);

const first = await kv.queryPage({ ...byTotal, limit: 2 });
const second = await kv.queryPage({ ...byTotal, pageToken: first.nextPageToken });
assert.equal(second.entries[0]?.key, "order/1");
assert.equal(await kv.dropIndex("by-total"), true);
kv.close();

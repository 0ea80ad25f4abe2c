// An application written for release 0.5.0. Never edit it: if it fails, fix the client.

import assert from "node:assert/strict";

import { Client, descending, each, nocase } from "@kvstore/client";

const kv = new Client({ timeoutMs: 60_000 });
await kv.batchPut({
  "book/1": { year: 1990, title: "b", tags: ["Rust"] },
  "book/2": { year: 2020, title: "c", tags: [] },
  "book/3": { year: 1990, title: "a", tags: ["RUST"] },
});
await kv.createIndex("newest", { prefix: "book/", fields: [descending("/year"), "/title"] });
await kv.createIndex("tagged", { prefix: "book/", fields: [nocase(each("/tags"))] });

const newest = await kv.queryPage({ prefix: "book/", sort: ["-/year", "/title"] });
assert.equal(newest.entries.map((entry) => entry.key).join(), "book/2,book/3,book/1");

const tagged = await kv.queryCount({
  prefix: "book/",
  filter: [{ pointer: "/tags", op: "contains", value: "rust" }],
  ignoreCase: ["/tags"],
  index: "tagged",
});
assert.equal(tagged, 2);
assert.notEqual((await kv.listIndexes())[0]?.reads, undefined);
kv.close();

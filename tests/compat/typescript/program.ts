// An application written for release 0.3.0. Never edit it: if it fails, fix the client.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

import { Client, KvError, type PutOptions } from "@kvstore/client";
import { Client as BrowserClient } from "@kvstore/client/bundle";

async function documents(kv: Client): Promise<void> {
  const create: PutOptions = { ttl: 3600, ifVersion: 0n, headers: { "x-application": "compat" } };
  const version: bigint = await kv.put("user/1", { age: 36 }, create);
  await kv.mergePatch("user/1", { age: 37 });
  assert.equal((await kv.get("user/1", { pointer: "/age" }))?.json<number>(), 37);
  assert.equal(await kv.get("missing", { consistency: "stale" }), undefined);

  const shared: PutOptions = { ttl: undefined, ifVersion: version };
  await assert.rejects(kv.delete("user/1", shared), (error) => error instanceof KvError && error.kind === "version-mismatch");

  await kv.putText("user/2", '{"age":9}');
  const adults: string[] = [];
  for await (const entry of kv.range({ prefix: "user/", filter: [{ pointer: "/age", op: ">=", value: 18 }] })) {
    adults.push(entry.key);
  }
  assert.deepEqual(adults, ["user/1"]);
  assert.equal(await kv.deleteRange({ prefix: "user/" }), 2);
}

async function transactions(kv: Client): Promise<void> {
  await kv.batchPut({ a: 10, b: 0 });
  await kv.transact(async (t) => t.put("b", (await t.get("a"))?.json()));

  await using lock = await kv.lock("lock");
  const { results } = await kv.txn({ when: [lock.guard], do: [{ add: "b" }] });
  assert.equal(results[0]?.sum, 11n);
}

async function streams(kv: Client): Promise<void> {
  await kv.put("job/1", 1);
  const changes = kv.watch({ prefix: "job/", state: true });
  const { value: change } = await changes.next();
  assert.ok(change?.kind === "put" && change.entry.text === "1");
  await changes.return();

  using cache = await kv.cache("job/");
  assert.equal(cache.get("job/1")?.json(), 1);
}

const timeoutMs = 60_000;
const kv = new Client({ timeoutMs });
await documents(kv);
await transactions(kv);
await streams(kv);
kv.close();

const CommonJsClient: typeof Client = createRequire(import.meta.url)("@kvstore/client").Client;
for (const client of [new CommonJsClient({ timeoutMs }), new BrowserClient({ endpoints: process.env["KVSTORE_HTTP"], timeoutMs })]) {
  assert.equal((await client.batchGet(["b"]))[0]?.text, "11");
  client.close();
}

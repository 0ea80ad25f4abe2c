// Puts and gets keys for `tests/system/clients/cluster.py`. For each line `PREFIX COUNT` it puts and gets that many
// keys, and prints `done`. It holds a lock throughout, which must survive the killed node.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

import { Client } from "../src/node.js";

/** A shard has no leader for a while after one was killed. */
const TIMEOUT_MS = 20_000;

const client = new Client({ timeoutMs: TIMEOUT_MS });
const lock = await client.lock("lock/typescript", { ttl: 15 });
for await (const line of createInterface({ input: process.stdin })) {
  const [prefix, count] = line.split(" ");
  for (let number = 0; number < Number(count); number++) {
    const key = `${prefix}/${number}`;
    await client.put(key, number);
    assert.equal((await client.get(key))?.json(), number, key);
  }
  console.log("done");
}
lock.lease.signal.throwIfAborted();
assert.ok((await client.txn({ when: [lock.guard] })).succeeded);
await lock.release();
client.close();

// This client's part in `tests/system/drills/regions.py`, which describes its protocol.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

import { Client } from "../src/node.js";

const name = process.argv[2];
const client = new Client();
const lock = await client.lock(`lock/${name}`);

const watched = new Set<string>();
void (async () => {
  for await (const change of client.watch({ prefix: `${name}/`, state: true })) {
    if (change.kind === "put") {
      watched.add(change.key);
    }
  }
})();

for await (const line of createInterface({ input: process.stdin })) {
  const [method, key = ""] = line.split(" ");
  if (method === "put") {
    await client.put(key, 1);
  } else if (method === "txn") {
    assert.ok((await client.txn({ when: [lock.guard], do: [{ put: key, value: 1 }, { add: `count/${name}` }] })).succeeded);
    lock.lease.signal.throwIfAborted();
  } else {
    assert.ok(await client.get(key), key);
  }
  console.log(`${watched.size}`);
}
client.close();

// The TypeScript worker of `tests/system/drills/certificates.py`, which describes the commands. Its argument is the transport.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

import { Client } from "../src/node.js";

const transport = process.argv[2] === "grpc-web" ? "grpc-web" : "grpc";
const key = `${transport}/value`;
const client = new Client({ transport });
const locks = [await client.lock(`${transport}/lock`), await client.election(`${transport}/leader`).campaign(transport)];
const cache = await client.cache(key);

await client.put(key, 0);
const changes = client.watch({ prefix: key, state: true });
await changes.next();

async function check(): Promise<void> {
  for await (const entry of client.scan({ prefix: key })) {
    assert.equal(entry.key, key);
  }
  assert.ok(!locks.some((lock) => lock.lease.lost));
  assert.ok((await client.txn({ when: locks.map((lock) => lock.guard) })).succeeded);
}

for await (const command of createInterface({ input: process.stdin })) {
  // This client has no sessions, so `idle` does nothing.
  if (command === "check") {
    await check();
  } else if (command !== "idle") {
    const number = Number(command);
    try {
      await client.put(key, number);
    } catch (error) {
      console.log(String(error).replaceAll("\n", " "));
      continue;
    }

    const change = (await changes.next()).value;
    assert.equal(change?.kind === "put" && change.entry.json(), number);
    while (cache.get(key)?.json() !== number) {
      await setTimeout(10);
    }
  }
  console.log("done");
}
client.close();

// A distributed lock that expires if its holder is killed: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/lock.mjs
//
// `lock.mjs NAME` waits for the lock and keeps it. Start several, and kill the holder.
import { setTimeout } from "node:timers/promises";

import { Client } from "@kvstore/client";

const kv = new Client();
const key = "example/lock";
const ttl = 1;

/** Acquires the lock if it is free. `me` must be unique among holders. */
async function take(me) {
  return (await kv.txn({ when: [{ key, exists: false }], do: [{ put: key, value: me, ttl }] })).succeeded;
}

/** Renews the lock for another ttl. Call it every ttl/3, and stop working if it returns false. */
async function keep(me) {
  return (await kv.txn({ when: [{ key, value: me }], do: [{ put: key, value: me, ttl }] })).succeeded;
}

/** Releases the lock, unless another holder has acquired it. */
async function giveBack(me) {
  await kv.txn({ when: [{ key, value: me }], do: [{ delete: key }] });
}

/** Waits for the lock, and keeps it until the process ends. */
async function hold(me) {
  for (;;) {
    // Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
    const until = Date.now() + 900 * ttl;
    const held = (await keep(me)) || (await take(me));
    console.log(held ? `${me} holds the lock from ${Date.now()} until ${until}` : `${me} waits`);
    await setTimeout((1000 * ttl) / 3);
  }
}

if (process.argv[2] !== undefined) await hold(process.argv[2]);

console.log("n1 takes the lock:", await take("n1"));
console.log("n2 takes the lock:", await take("n2"));
// Here n1 is killed: it neither renews nor releases the lock.
while (!(await take("n2"))) {
  await setTimeout(50);
}
console.log("n2 takes the lock after n1 was killed: true");
console.log("n1 keeps the lock:", await keep("n1"));
await giveBack("n2");
kv.close();

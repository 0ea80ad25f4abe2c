// A distributed lock with a fencing token: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/lock.mjs
//
// `lock.mjs NAME [TTL_SECONDS]` waits for the lock and keeps it. Start several, and kill the holder.
import { setTimeout } from "node:timers/promises";

import { Client } from "@kvstore/client";

const kv = new Client();
const key = "example/lock";
const [name, seconds = "10"] = process.argv.slice(2);

/** Works while it holds the lock, and waits for the lock again after losing it. */
async function hold(me) {
  for (;;) {
    console.log(`${me} waits`);
    const { lease } = await kv.lock(key, { ttl: Number(seconds), value: me });
    while (!lease.lost) {
      const now = Date.now();
      console.log(`${me} holds the lock from ${now} until ${Math.floor(now + lease.timeLeftMs)}`);
      await setTimeout(1000); // Pass `lease.signal` to real work, so that the work stops when the lock is lost.
    }
  }
}

/** Writes only if the lock is still held, and otherwise throws `lock-lost`. */
function write(lock, value) {
  return lock.transact((t) => t.put("example/report", value, { ttl: 60 }));
}

if (name !== undefined) await hold(name);

const first = await kv.lock(key);
console.log("the lock is taken:", (await kv.tryLock(key)) === undefined);
console.log("the holder writes:", await write(first, 1).then(() => "done"));
await first.release();

const second = await kv.lock(key, { timeoutMs: 30_000 });
console.log("the next token is greater:", second.token > first.token);
console.log("the former holder writes:", await write(first, 2).catch((error) => error.kind));
await second.release();
kv.close();

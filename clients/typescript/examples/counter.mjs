// A counter that loses no updates under concurrent increments: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/counter.mjs
import { Client } from "@kvstore/client";

const kv = new Client();

/** Adds 1 and returns the new count. The request id makes retries idempotent. */
async function countVisit() {
  const { results } = await kv.txn({ do: [{ add: "example/visits" }] });
  return results[0].sum;
}

const sums = await Promise.all(Array.from({ length: 100 }, countVisit));
console.log("every visit has a number of its own:", new Set(sums).size === 100);
console.log("visits:", (await kv.get("example/visits")).json());
await kv.delete("example/visits");
kv.close();

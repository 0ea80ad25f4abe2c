// The closed-loop load generator of the benchmark; see Generator in __main__.py.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const KEY_COUNT = 10_000;
const keys = Array.from({ length: KEY_COUNT }, (_, index) => `key/${String(index).padStart(12, "0")}`);
const values = readFileSync(process.env.VALUES_FILE, "utf8").split("\n");

/**
 * @param {string} library
 * @param {string[]} addresses
 * @returns {Promise<{put(key: string, value: string): PromiseLike<unknown>, get(key: string): PromiseLike<unknown>}>}
 */
async function open(library, addresses) {
  if (library === "ioredis") {
    const security = process.env.KVSTORE_SECURITY_DIR;
    const tls = security ? { ca: readFileSync(`${security}/ca.crt`) } : undefined;
    const client = new (await import("ioredis")).Redis(`redis://${addresses[0]}`, { enableAutoPipelining: true, tls });
    return { put: (key, value) => client.set(key, value), get: (key) => client.get(key) };
  }
  if (library === "etcd3") {
    const client = new (await import("etcd3")).Etcd3({ hosts: addresses });
    return { put: (key, value) => client.put(key).value(value), get: (key) => client.get(key).string() };
  }

  const { Client } = await import("../../../clients/typescript/dist/src/node.js");
  const client = new Client({ endpoints: addresses, pipelining: library !== "kvstore-unary" });
  return { put: (key, value) => client.putText(key, value), get: async (key) => (await client.get(key)).text };
}

/** @type {(callers: number, work: () => Promise<void>) => Promise<unknown>} */
const inParallel = (callers, work) => Promise.all(Array.from({ length: callers }, work));

const store = await open(process.argv[2], process.argv.slice(3));
let next = 0;
await inParallel(64, async () => {
  for (let index = next++; index < KEY_COUNT; index = next++) {
    await store.put(keys[index], values[index]);
  }
});
console.log("ready");

for await (const line of createInterface({ input: process.stdin })) {
  const [workload, milliseconds, callers] = line.split(" ");
  const start = performance.now();
  let calls = 0;

  await inParallel(Number(callers), async () => {
    for (const end = start + Number(milliseconds); performance.now() < end; calls++) {
      const index = Math.floor(Math.random() * KEY_COUNT);
      if (workload === "put") {
        await store.put(keys[index], values[index]);
      } else if ((await store.get(keys[index])) !== values[index]) {
        throw new Error(`read a wrong value for ${keys[index]}`);
      }
    }
  });
  console.log(`${calls} ${(performance.now() - start) / 1000}`);
}
process.exit();

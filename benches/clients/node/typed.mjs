// Measures the CPU time of Zod views against ioredis with the same schema: typed.mjs KVSTORE_ADDRESS REDIS_ADDRESS ROUNDS.
// It prints the library, the work, and the median microseconds per call of our client and of the baseline.

import assert from "node:assert/strict";

import { Redis } from "ioredis";
import { z } from "zod";

import { Client, typed } from "../../../clients/typescript/dist/src/node.js";

const RANGE_KEYS = 20_000;
const PAGE_KEYS = 1_000;
/** With this many lines, an order has about 30 KB. */
const LINES = 200;
const WORDS = ["Größe", "café", "東京", "naïve", "Ελλάδα", "parcel", "żółw", "order"];

const Time = z.iso.datetime({ offset: true });
const Line = z.object({ id: z.uuid(), added: Time, text: z.string(), quantity: z.int(), price: z.number() });
const Order = z.object({ id: z.uuid(), created: Time, note: z.string(), revision: z.int(), lines: z.array(Line) });

/** @typedef {z.infer<typeof Order>} Order */
/**
 * @typedef {object} Store
 * @property {(key: string) => Promise<Order>} get
 * @property {(key: string, order: Order) => Promise<unknown>} put
 * @property {(key: string) => Promise<unknown>} update
 * @property {() => Promise<Order[]>} range
 */

let seed = 1;
/** @type {(bound: number) => number} */
const random = (bound) => (seed = (seed * 48_271) % 0x7fff_ffff) % bound;
const uuid = () => "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".replace(/x/g, () => random(16).toString(16));
const time = () => new Date(1.7e12 + 1_001 * random(1e8)).toISOString();
const text = () => Array.from({ length: 3 }, () => WORDS[random(WORDS.length)]).join(" ");

/** @type {(lines: number, extra?: object) => Order} */
function order(lines, extra = {}) {
  const line = () => ({ id: uuid(), added: time(), text: text(), quantity: random(100), price: random(100_000) / 100, ...extra });
  return { id: uuid(), created: time(), note: text(), revision: 0, lines: Array.from({ length: lines }, line), ...extra };
}

const [kvAddress, redisAddress, rounds] = process.argv.slice(2);
const kv = new Client({ endpoints: kvAddress, timeoutMs: 60_000 });
const redis = new Redis(`redis://${redisAddress}`);
const orders = typed(kv, Order);

const prefix = "typed/node/";
const rangeKeys = Array.from({ length: RANGE_KEYS }, (_, index) => `${prefix}range/${String(index).padStart(6, "0")}`);
const pages = Array.from({ length: RANGE_KEYS / PAGE_KEYS }, (_, page) => rangeKeys.slice(page * PAGE_KEYS, (page + 1) * PAGE_KEYS));

/** @type {Store} */
const ours = {
  get: async (key) => (await orders.get(key)).value,
  put: (key, value) => orders.put(key, value),
  async update(key) {
    const entry = await orders.get(key);
    entry.value.revision++;
    await orders.put(key, entry.value, { ifUnchanged: entry });
  },
  async range() {
    const found = [];
    for await (const entry of orders.range({ prefix: `${prefix}range/` })) {
      found.push(entry.value);
    }
    return found;
  },
};

/** @type {Store} */
const baseline = {
  get: async (key) => Order.parse(JSON.parse(await redis.get(key))),
  put: (key, value) => redis.set(key, JSON.stringify(Order.parse(value))),
  async update(key) {
    const value = await this.get(key);
    value.revision++;
    await this.put(key, value);
  },
  async range() {
    const found = [];
    for (const page of pages) {
      found.push(...(await redis.mget(page)).map((value) => Order.parse(JSON.parse(value))));
    }
    return found;
  },
};

/** @type {(texts: Map<string, string>) => Promise<unknown>} */
const store = (texts) => Promise.all([kv.batchPutText(texts), redis.mset(texts)]);

/**
 * Returns the microseconds of CPU time per call, on all threads.
 * @type {(calls: number, call: () => Promise<unknown>) => Promise<number>}
 */
async function cpuTime(calls, call) {
  const before = process.cpuUsage();
  for (let done = 0; done < calls; done++) {
    await call();
  }
  const { user, system } = process.cpuUsage(before);
  return (user + system) / calls;
}

/** @type {(values: number[]) => number} */
const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/**
 * Prints one row, and returns the number of calls that each side has made. The first round is the warm-up.
 * @type {(work: string, calls: number, call: (side: Store) => Promise<unknown>) => Promise<number>}
 */
async function measure(work, calls, call) {
  const times = [[], []];
  for (let round = 0; round <= Number(rounds); round++) {
    times[0].push(await cpuTime(calls, () => call(ours)));
    times[1].push(await cpuTime(calls, () => call(baseline)));
  }
  console.log(["Zod", work, ...times.map((each) => median(each.slice(1)).toFixed(0))].join("\t"));
  return calls * times[0].length;
}

/** @type {(size: string, value: Order, calls: number) => Promise<void>} */
async function measureGetAndPut(size, value, calls) {
  const key = prefix + size;
  await store(new Map([[key, JSON.stringify(value)]]));
  await measure(`get ${size}`, calls, (side) => side.get(key));
  await measure(`put ${size}`, calls, (side) => side.put(key, value));
  assert.deepEqual([await ours.get(key), await baseline.get(key)], [value, value]);
}

/** @type {(work: string, value: Order) => Promise<void>} */
async function measureUpdate(work, value) {
  const key = prefix + work;
  await store(new Map([[key, JSON.stringify(value)]]));
  const revision = await measure(work, 200, (side) => side.update(key));
  assert.deepEqual((await kv.get(key)).json(), { ...value, revision });
  assert.equal((await baseline.get(key)).revision, revision);
}

await measureGetAndPut("30 KB", order(LINES), 400);
await measureUpdate("update 30 KB", order(LINES));
await measureUpdate("update 30 KB with unknown members", order(LINES, { origin: "web" }));
await measureGetAndPut("300 KB", order(10 * LINES), 40);

const small = rangeKeys.map(() => order(1));
for (const [index, page] of pages.entries()) {
  await store(new Map(page.map((key, offset) => [key, JSON.stringify(small[index * PAGE_KEYS + offset])])));
}
await measure("range of 20,000", 1, (side) => side.range());
assert.deepEqual([await ours.range(), await baseline.range()], [small, small]);

kv.close();
redis.disconnect();

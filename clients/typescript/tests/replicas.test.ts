// Tests the choice among a shard's replicas, and routing by key group.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test, type TestContext } from "node:test";

import type { HandlerContext } from "@connectrpc/connect";
import xxhash from "xxhash-wasm";

import { Client } from "../src/node.js";
import { keyGroup, LEADER_WRITES_MAX, shardOf } from "../src/routing.js";
import { fake, hang, type Fake } from "./fake.js";

const GROUP = "tenants/acme";
const KEY = `${GROUP}/orders/7`;
const hashes = await xxhash();

/** Starts a cluster in which only the shard of `GROUP` has nodes. A node that is not serving never responds. */
async function start(t: TestContext, shards: number) {
  const servers = new Map<string, Fake>();
  const received = new Set<string>();
  const getRing = () => ({
    shards,
    keyGroups: { delimiter: "/", segments: 2 },
    nodes: [...servers].map(([name, { url }]) => ({ address: new URL(url).host, up: name !== "down" })),
    placements: Array.from({ length: shards }, (_, shard) =>
      shard === shardOf(hashes, GROUP, shards) ? { shard, leader: 0, replicas: [0, 1, 2] } : { shard },
    ),
  });
  for (const name of ["leader", "follower", "down", "endpoint"]) {
    const any = (request: unknown, context: HandlerContext) => {
      received.add(name);
      return server.serving ? {} : hang(request, context);
    };
    const server: Fake = await fake({ getRing, get: any, put: any, batchGet: any, batchPut: any, txn: any, range: any, deleteRange: any });
    servers.set(name, server);
    t.after(() => server[Symbol.asyncDispose]());
  }
  const client = new Client({ endpoints: servers.get("endpoint")?.url, timeoutMs: 30_000 });
  t.after(() => client.close());
  for (const end = Date.now() + 10_000; !received.has("leader") || !received.has("follower"); await client.get(KEY)) {
    assert.ok(Date.now() < end, "reads are not spread");
  }
  /** Names the nodes that receive concurrent calls. Forty fair choices of two miss one with probability 2^-39. */
  const receivers = async (call: () => Promise<unknown>, length = 40): Promise<string> => {
    received.clear();
    await Promise.all(Array.from({ length }, call));
    return [...received].sort().join();
  };
  return { client, receivers, follower: servers.get("follower") as Fake };
}

test("key groups match the shared vectors", async () => {
  const text = await readFile(new URL("../../../conformance/routing/key_groups.json", import.meta.url), "utf8");
  const vectors = JSON.parse(text) as { delimiter: string; segments: number; key: string; group: string; shard: number }[];
  assert.ok(vectors.length > 0);
  for (const vector of vectors) {
    const group = keyGroup(vector.key, vector);
    assert.deepEqual([group, shardOf(hashes, group, 16)], [vector.group, vector.shard]);
  }
});

test("calls within a key group go to its replicas", async (t) => {
  const { client, receivers } = await start(t, 16);
  assert.equal(await receivers(() => client.get(KEY)), "follower,leader");
  assert.equal(await receivers(() => client.batchGet([KEY])), "follower,leader");
  assert.equal(await receivers(() => client.range({ prefix: `${GROUP}/`, start: "a" }).next()), "follower,leader");
  assert.equal(await receivers(() => client.range({ start: KEY, consistency: "snapshot" }).next()), "leader");
  assert.equal(await receivers(() => client.get(KEY, { consistency: "lease" })), "leader");
  assert.equal(await receivers(() => client.get(KEY, { consistency: "stale" })), "endpoint");
  assert.equal(await receivers(() => client.batchPut({ [KEY]: 1 }), LEADER_WRITES_MAX + 40), "leader");
  assert.equal(await receivers(() => client.txn({ do: [{ put: KEY, value: 1 }] })), "leader");
  assert.equal(await receivers(() => client.deleteRange({ prefix: `${GROUP}/` })), "leader");
});

test("writes to one shard are spread only with many in flight", async (t) => {
  const { client, receivers } = await start(t, 1);
  assert.equal(await receivers(() => client.put(KEY, 1), LEADER_WRITES_MAX + 40), "follower,leader");
  assert.equal(await receivers(() => client.put(KEY, 1), LEADER_WRITES_MAX), "leader");
});

test("a frozen follower fails no call", async (t) => {
  const { client, receivers, follower } = await start(t, 1);
  follower.serving = false;
  assert.equal(await receivers(() => client.get(KEY, { timeoutMs: 4_000 })), "follower,leader");
  assert.equal(await receivers(() => client.get(KEY)), "leader");
});

// Tests a node that places keys by key group.

import assert from "node:assert/strict";
import { test } from "node:test";

import { shardOf } from "../src/shard.js";
import { startCluster } from "./support/index.js";

test("a document's page names the shard that stores its key group", async (context) => {
  const cluster = await startCluster({
    settings: {
      "kvstore.hash-ring.split-at-start": true,
      "kvstore.hash-ring.key-group-segments": 2,
    },
  });
  context.after(() => cluster.stop());
  const key = "tenants/acme/orders/7";
  await cluster.kv.put(key, 1);
  const shard = (await cluster.kv.stats()).shards.find(({ version }) => version > 0)?.shard;
  assert.notEqual(shard, shardOf(key, 16), "the whole key must hash to another shard");
  await cluster.visit(`#/document?key=${key}`, (page) =>
    page.getByText(`In shard ${shard}, led by n1`).waitFor(),
  );
});

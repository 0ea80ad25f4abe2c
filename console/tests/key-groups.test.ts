// Tests a node that places keys by key group.

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { shardOf } from "../src/shard.js";
import { launch, visit } from "./browser.js";
import { end, freePorts, start, waitUntilReady } from "./nodes.js";
import { serve } from "./site.js";

test("a document's page names the shard that stores its key group", async (context) => {
  const directory = await mkdtemp(join(tmpdir(), "kvstore-console-"));
  const [http, grpc] = await freePorts(2);
  const node = start(directory, {
    "server.port": http as number,
    "kvstore.grpc.port": grpc as number,
    "kvstore.hash-ring.split-at-start": "true",
    "kvstore.hash-ring.key-group-segments": 2,
  });
  context.after(() => end([node]).then(() => rm(directory, { recursive: true, force: true })));
  const url = `http://127.0.0.1:${http}`;
  await waitUntilReady(url);

  const key = "tenants/acme/orders/7";
  assert.ok((await fetch(`${url}/api/v1/json/${key}`, { method: "PUT", body: "1" })).ok);
  const stats = await (await fetch(`${url}/api/v1/kv/stats`)).json();
  const { shard } = stats.shards.find(({ version }: { version: number }) => version > 0);
  assert.notEqual(shard, shardOf(key, 16), "the whole key must hash to another shard");

  const site = await serve(url);
  context.after(() => site.server.close().closeAllConnections());
  const browser = await launch();
  context.after(() => browser.close());
  await visit(browser, `${site.url}#/document?key=${key}`, (page) =>
    page.getByRole("link", { name: `shard ${shard}`, exact: true }).waitFor(),
  );
});

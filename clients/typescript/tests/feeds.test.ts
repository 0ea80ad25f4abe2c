// Tests the consumer loop against a running server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";

import { changeFeeds, KvError, type BatchHandler, type FeedBatch, type FeedInfo } from "../src/node.js";
import { until } from "./fake.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const feeds = changeFeeds(kv);

const keysOf = ({ changes }: FeedBatch): string[] => changes.map(({ key }) => key);
const info = async (name: string): Promise<FeedInfo> => (await feeds.listFeeds()).find((feed) => feed.name === name)!;

async function feedWithChange(name: string): Promise<void> {
  await feeds.createFeed(name, { prefix: `${name}/` });
  await kv.put(`${name}/a`, 1);
}

describe("the consumer loop", { timeout: 120_000 }, () => {
  test("a revoked lease cancels the handler, and the batch is delivered again under a new lease", async () => {
    await feedWithChange("revoked");
    const stop = new AbortController();
    const deliveries: { keys: string[]; lease: bigint | undefined }[] = [];
    const handler: BatchHandler = async (batch, signal) => {
      if (deliveries.push({ keys: keysOf(batch), lease: (await info("revoked")).lease }) > 1) {
        return stop.abort();
      }
      await once(signal, "abort");
      signal.throwIfAborted();
    };
    const done = feeds.consume("revoked", handler, { ttl: 3, signal: stop.signal });

    await until("the first delivery", () => deliveries.length > 0);
    await kv.revokeLease(deliveries[0]!.lease!);
    await done;
    assert.deepEqual(deliveries.map(({ keys }) => keys), [["revoked/a"], ["revoked/a"]]);
    assert.notEqual(deliveries[1]!.lease, deliveries[0]!.lease);
    const { lease, lagBytes } = await info("revoked");
    assert.deepEqual([lease, lagBytes], [undefined, 0]);
  });

  test("a handler's error ends the loop, frees the feed and leaves the batch unacknowledged", async () => {
    await feedWithChange("failing");
    // The loop must not mistake the handler's error for a transient error of its own calls.
    const failure = new KvError("unavailable", "UNAVAILABLE", "", "the handler's own call failed");
    await assert.rejects(feeds.consume("failing", () => Promise.reject(failure)), (error) => error === failure);
    assert.equal((await info("failing")).lease, undefined);

    await using lease = await kv.lease(60);
    assert.deepEqual(keysOf(await feeds.readFeed("failing", lease.id, { wait: 10 })), ["failing/a"]);
  });

  test("a missing feed ends the loop", () => assert.rejects(feeds.consume("missing", () => undefined), { kind: "feed-not-found" }));
});

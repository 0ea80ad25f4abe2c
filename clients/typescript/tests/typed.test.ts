// Tests typed values with Zod and Valibot.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import * as v from "valibot";
import { z } from "zod";

import { typed, type TypedClient } from "../src/node.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const Zod = z.object({ age: z.string().transform(Number) });
const age = v.pipe(v.string(), v.transform(Number));

const VIEWS = {
  zod: typed(kv, Zod),
  "async zod": typed(kv, Zod.refine(() => setImmediate(true))),
  valibot: typed(kv, v.object({ age })),
  "async valibot": typed(kv, v.objectAsync({ age })),
} satisfies Record<string, TypedClient<{ age: number }, { age: string }>>;

async function first<T>(items: AsyncIterable<T>) {
  for await (const item of items) return item;
  assert.fail("no items");
}

for (const [key, people] of Object.entries(VIEWS)) {
  const mismatch = { reason: "TYPE_MISMATCH", metadata: { key, pointer: "/age" }, message: new RegExp(`"${key}".* at /age`) };

  test(`${key}: every read returns the output, or names the key and the field`, async () => {
    const reads = [
      () => people.get(key),
      async () => (await people.batchGet(["none", key]))[0],
      () => first(people.range({ prefix: key })),
      () => first(people.scan({ prefix: key })),
      () => first(people.query({ prefix: key })),
      async () => (await people.queryPage({ prefix: key })).entries[0],
      () => kv.transact((t) => people.in(t).get(key)),
      async () => {
        const change = await first(people.watch({ prefix: key, state: true }));
        return change.kind === "put" ? change.entry : undefined;
      },
    ];

    await people.put(key, { age: "36" }, { ifUnchanged: await people.get(key) });
    for (const read of reads) {
      const entry = await read();
      assert.equal(entry?.value.age.toFixed(1), "36.0");
      assert.deepEqual(entry?.json(), { age: "36" });
    }

    using cache = await people.cache(key, { onInvalid: () => undefined });
    assert.equal(cache.get(key)?.value.age, 36);

    await kv.put(key, { age: null });
    for (const read of reads) {
      await assert.rejects(read, mismatch);
    }
  });

  test(`${key}: only valid values are written`, async () => {
    await people.batchPut({ [key]: { age: "1" } });
    // @ts-expect-error A write takes the schema's input type.
    await assert.rejects(people.put(key, { age: 2 }), mismatch);
    await assert.rejects(people.batchPut(new Map([[key, { age: 2 } as never]])), mismatch);

    const unawaited = kv.transact(async (t) => {
      t.delete(key);
      void people.in(t).put(key, { age: 2 } as never);
      await t.get("none");
    });
    await assert.rejects(unawaited, mismatch);
    assert.equal((await people.get(key))?.value.age, 1);

    await kv.transact(async (t) => {
      await people.in(t).put(key, { age: "3" }, { ttl: 600 });
      void people.in(t).get("prefetched");
    });
    const entry = await people.get(key);
    assert.ok(entry?.value.age === 3 && entry.ttl);
  });
}

test("a pending validation prevents the commit", async () => {
  const people = VIEWS["async zod"];
  const pending = { reason: "TRANSACTION_PENDING" };
  await assert.rejects(kv.transact((t) => void people.in(t).put("pending", { age: "1" })), pending);

  const reading = kv.transact((t) => {
    t.put("pending", { age: "1" });
    void people.in(t).get("pending").then(String);
  });
  await assert.rejects(reading, pending);
  assert.equal(await kv.get("pending"), undefined);
});

test("a typed cache passes decoded entries to onChange", { timeout: 30_000 }, async () => {
  const { promise: reported, resolve: report } = Promise.withResolvers<unknown>();

  await kv.put("cached", { age: "1" });
  using _cache = await VIEWS["async zod"].cache("cached", { onChange: (_key, old, now) => report([old?.value.age, now?.value.age]) });
  await kv.put("cached", { age: "2" });
  assert.deepEqual(await reported, [1, 2]);
});

test("unreadable writes, raw bytes and throwing schemas name the key", async () => {
  const mismatch = { reason: "TYPE_MISMATCH", metadata: { key: "odd", pointer: "" } };
  await assert.rejects(typed(kv, z.date()).put("odd", new Date(0)), mismatch);

  const dates = typed(kv, z.coerce.date());
  await dates.put("odd", new Date(0));
  assert.equal((await dates.get("odd"))?.value.getTime(), 0);
  await assert.rejects(typed(kv, z.string().transform(BigInt)).get("odd"), mismatch);
  await assert.rejects(typed(kv, v.pipe(v.string(), v.transform((text) => BigInt(text)))).get("odd"), mismatch);

  await kv.putRaw("odd", Uint8Array.of(1));
  await assert.rejects(dates.get("odd"), mismatch);
  assert.throws(() => typed(kv, {} as never), /Standard Schema/);
});

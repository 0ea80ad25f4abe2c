// Tests membership in ranges, time operands, adds and resumed watches on a running server.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Entry } from "../src/node.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const keys = (entries: AsyncIterable<Entry>) => Array.fromAsync(entries, ({ key }) => key);

test("range, scan and count accept membership tests", async () => {
  const all = Array.from({ length: 2_400 }, (_, n) => `tag/${String(n).padStart(4, "0")}`);
  await kv.batchPut(new Map(all.map((key, n) => [key, { tags: [n % 2 === 0 ? "even" : "odd"] }])));
  const even = all.filter((_, n) => n % 2 === 0);
  const selection = { prefix: "tag/", filter: [{ pointer: "/tags", op: "contains", value: "even" }] } as const;

  assert.deepEqual(await keys(kv.range({ ...selection, reverse: true, limit: 3, pageSize: 2 })), even.slice(-3).reverse());
  assert.deepEqual(await keys(kv.scan(selection)), even);
  assert.equal(await kv.count(selection), even.length);
});

test("times compare as instants, whatever their offsets and fractions", async () => {
  const { Temporal } = globalThis as unknown as { Temporal: Record<"Instant" | "ZonedDateTime", { from(text: string): unknown }> };
  await kv.batchPut({
    "at/1": { at: "2026-03-01T10:00:00+02:00" },
    "at/2": { at: Temporal.Instant.from("2026-03-01T08:00:00.000001Z") },
    "at/3": { at: new Date("2026-03-01T08:00:00.5Z") },
    "at/4": { at: "2026-03-01T04:00:00-05:00" },
  });

  const eight = "2026-03-01T08:00:00Z";
  for (const value of [new Date(eight), Temporal.Instant.from(eight), Temporal.ZonedDateTime.from("2026-03-01T09:00:00+01:00[Europe/Berlin]")]) {
    assert.deepEqual(await keys(kv.range({ prefix: "at/", filter: [{ pointer: "/at", op: ">", value }] })), ["at/2", "at/3", "at/4"]);
    assert.deepEqual(await keys(kv.range({ prefix: "at/", filter: [{ pointer: "/at", op: "oneOf", value: [value] }] })), ["at/1"]);
  }
});

test("adds to fields of a busy key cause no conflict", async () => {
  let runs = 0;
  const pay = (payer: number) =>
    kv.transact(async (t) => {
      runs++;
      t.put(`payer/${payer}`, ((await t.get(`payer/${payer}`))?.json<number>() ?? 10) - 3);
      t.add("shop", 3, { pointer: "/balance" });
      t.add("shop", 1, { pointer: "/sales" });
    }, { timeoutMs: 30_000 });

  await Promise.all(Array.from({ length: 20 }, (_, payer) => pay(payer)));
  assert.deepEqual([(await kv.get("shop"))?.json(), runs], [{ balance: 60, sales: 20 }, 20]);
});

test("resume starts with the state, or continues after a saved token", async () => {
  const untilProgress = async (resume: string | null | undefined, minimum: number) => {
    const seen: string[] = [];
    for await (const change of kv.watch({ prefix: "job/", resume, progress: true })) {
      if (change.kind === "put") seen.push(change.key);
      if (change.kind === "progress" && seen.length >= minimum) return { seen, token: change.token };
    }
    assert.fail("the watch has ended");
  };

  await kv.put("job/1", 1);
  for (const unsaved of [undefined, null, ""]) {
    assert.deepEqual((await untilProgress(unsaved, 0)).seen, ["job/1"]);
  }

  const { token } = await untilProgress("", 0);
  await kv.put("job/2", 2);
  assert.deepEqual((await untilProgress(token, 1)).seen, ["job/2"]);
  await assert.rejects(kv.watch({ resume: token, state: true }).next(), { reason: "INVALID_OPTION" });
});

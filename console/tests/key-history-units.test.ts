// The parts of the key history that need no browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ListVersionsResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError } from "../../clients/typescript/src/browser.js";
import { applyPages } from "../src/key-history/apply.js";
import { newestChanges, parseTime, RECENT_MAX } from "../src/key-history/model.js";
import { exactTimestamp, shortSpan } from "../src/text.js";
import { property } from "./support/json.js";

const NOW = Date.UTC(2026, 5, 1);

test("a time needs a zone and a real date, and an age needs a unit", () => {
  assert.equal(parseTime(" 2026-06-01 02:00:00+02:00 ", NOW), NOW);
  for (const text of [
    "",
    "41",
    "1h 5",
    "99999d",
    "2026-06-01",
    "2026-06-01T00:00:00",
    "2026-02-30T00:00:00Z",
  ]) {
    assert.equal(parseTime(text, NOW), undefined, text);
  }
});

property("times and ages round-trip, and edited text is a valid time or is rejected", (random) => {
  const time = random.below(NOW);
  const text = exactTimestamp(time);
  assert.equal(parseTime(text, NOW), time);

  const age = 1 + random.below(10_000_000);
  assert.equal(parseTime(shortSpan(age), NOW), NOW - 1000 * age);

  const at = random.below(text.length);
  const edited = text.slice(0, at) + random.pick([..."039-:+ Zd", ""]) + text.slice(at + 1);
  assert.ok((parseTime(edited, NOW) ?? 0) >= 0, edited);
});

test("the search for recent changes is bounded, and reports that it is incomplete", async () => {
  let timeMs = 0n;
  const found = await newestChanges(["endless/", "short/"], async (key) =>
    create(ListVersionsResponseSchema, {
      versions: Array.from({ length: 10 }, () => ({ key, timeMs: ++timeMs })),
      nextPageToken: key === "endless/" ? "more" : "",
    }),
  );
  assert.deepEqual(
    [found.complete, found.total, found.changes.length],
    [false, Number(timeMs), RECENT_MAX],
  );
  assert.deepEqual([found.changes[0]?.key, found.changes[0]?.timeMs], ["short/", timeMs]);
});

test("a plan ends at a stop or at an unconfirmed page, with exact counts", async () => {
  const step = { key: "a", toVersion: 1n, ifVersion: 2n };
  const plan = { pages: [[step], [step, step], [step]], unreachableKeys: [], leasedKeys: [] };
  const counts = { total: 4, applied: 1, skipped: 0, unknown: 0 };
  const stop = new AbortController();

  const failure = new KvError("outcome-unknown", "UNAVAILABLE", "", "no response");
  let calls = 0;
  const failSecond = async () => (++calls === 2 ? Promise.reject(failure) : 1);
  const failed = await applyPages(plan, failSecond, stop.signal, () => undefined);
  assert.deepEqual(failed, { ...counts, unknown: 2, failure });

  assert.deepEqual(
    await applyPages(
      plan,
      async () => 1,
      stop.signal,
      () => stop.abort(),
    ),
    counts,
  );
});

// The parts of the key history that need no browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import {
  CountVersionsResponseSchema,
  KeyVersionSchema,
  ListVersionsResponseSchema,
  PurgeHistoryResponseSchema,
} from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError } from "../../clients/typescript/src/browser.js";
import { applyPages } from "../src/key-history/apply.js";
import {
  expiryNote,
  newestChanges,
  parseTime,
  RECENT_MAX,
  stepNote,
  versionBefore,
} from "../src/key-history/model.js";
import {
  COUNT_PAGES_MAX,
  countVersions,
  describeCount,
  purgePages,
} from "../src/key-history/paging.js";
import { conflicts, covers, coversPart, historyScopes } from "../src/key-history/policy.js";
import { exactTimestamp, spanArgument } from "../src/text.js";
import { property } from "./support/json.js";

const NOW = Date.UTC(2026, 5, 1);

test("a time needs a zone and a real date, and an age needs a unit", () => {
  assert.equal(parseTime(" 2026-06-01 02:00:00+02:00 ", NOW), NOW);
  for (const text of [
    "",
    "41",
    "6M",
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
  assert.equal(parseTime(spanArgument(age), NOW), NOW - 1000 * age);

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

const byPrefix = (prefix: string) => ({ prefix, pattern: "", delimiter: "" });
const byPattern = (pattern: string) => ({ prefix: pattern, pattern, delimiter: "/" });

test("a pattern covers its matches, and part of each prefix that can lead to a match", () => {
  const policy = byPattern("t/*/conf/");
  const texts = ["", "t", "t/a", "t/a/co", "t/a/conf/", "t//conf/x/y", "t/a/co/", "t/a/confs", "u"];
  assert.deepEqual(
    texts.filter((text) => covers(policy, text)),
    texts.slice(4, 6),
  );
  assert.deepEqual(
    texts.filter((text) => coversPart(policy, text)),
    texts.slice(0, 6),
  );

  const others = [
    ...["", "t/a/", "t/a/data/"].map(byPrefix),
    ...["t/*/conf/", "*/a/", "t/*/conf/*/", "t/*/data/"].map(byPattern),
  ];
  const expected = [true, true, false, true, true, true, false];
  assert.deepEqual(
    others.map((other) => conflicts(policy, other)),
    expected,
  );
  assert.deepEqual(
    others.map((other) => conflicts(other, policy)),
    expected,
  );
});

test("a search reads only disjoint prefixes that are readable and have a policy", () => {
  const policies = [byPattern("t/*/conf/"), byPrefix("t/a/data/"), byPrefix("u/")];
  assert.deepEqual(historyScopes("", policies, [""]), ["t/", "u/"]);
  assert.deepEqual(historyScopes("t/", policies, ["t/a/", "t/b/data/", "u/"]), ["t/a/"]);
});

const versionOf = (fields: MessageInitShape<typeof KeyVersionSchema>) =>
  create(KeyVersionSchema, fields);

test("undoing a change deletes the key only if the change created it", () => {
  const changes = [{ previousVersion: 4n }, {}, { truncated: true }, { deleted: true }];
  assert.deepEqual(changes.map(versionOf).map(versionBefore), [4n, 0n, undefined, undefined]);
});

test("expiry notes include touches and the TTL of a step", () => {
  const persisted = versionOf({ ttl: 3, touchedTtl: 0 });
  assert.equal(expiryNote(persisted, versionOf({})), "");
  assert.equal(expiryNote(undefined, persisted), "Expiry: TTL of 3 s; a touch changed it to never");
  assert.equal(
    expiryNote(versionOf({ lease: 1n, touchedTtl: 60 }), versionOf({})),
    "Expiry: TTL of 1 min → never",
  );
  assert.equal(stepNote(persisted, persisted, 3), "Expiry: never → TTL of 3 s");
});

test("a count is bounded, and is then a lower bound", async () => {
  const countOf = (pages: number) =>
    countVersions(async (token) =>
      create(CountVersionsResponseSchema, {
        versions: 2,
        keys: 1,
        nextPageToken: token.length + 1 < pages ? `${token}.` : "",
      }),
    ).then(describeCount);
  assert.equal(await countOf(COUNT_PAGES_MAX), "40 past versions of 20 keys");
  assert.equal(await countOf(Infinity), "at least 40 past versions of 20 keys");
});

test("a purge follows its pages, and is incomplete after a stop or a failure", async () => {
  const stop = new AbortController();
  const page = async (token: string) =>
    create(PurgeHistoryResponseSchema, { purged: 2, nextPageToken: token ? "" : "next" });
  const ignore = (): void => undefined;
  assert.deepEqual(await purgePages(page, stop.signal, ignore), { purged: 4, complete: true });

  const failure = new KvError("unavailable", "UNAVAILABLE", "", "no response");
  const failSecond = (token: string) => (token ? Promise.reject(failure) : page(token));
  const partial = { purged: 2, complete: false };
  assert.deepEqual(await purgePages(failSecond, stop.signal, ignore), { ...partial, failure });
  assert.deepEqual(await purgePages(page, stop.signal, () => stop.abort()), partial);
});

// Unit tests that need no page: JSON text, folders, key-to-shard mapping and the health verdict.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";
import xxhash from "xxhash-wasm";

import {
  AlarmSchema,
  NodeSchema,
  ShardSchema,
  StatusResponseSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { about, countsOf, totalOf } from "../src/counts.js";
import { growth, sampleOf, slowest } from "../src/figures.js";
import { changes, indented, tokens, withLineEnds } from "../src/json.js";
import { type Key, list, ROWS_MAX, type Row } from "../src/listing.js";
import { address, parse } from "../src/route.js";
import { shardOf, xxh64 } from "../src/shard.js";
import { bytes, listed, quoted, seconds, shortSpan, span, visible } from "../src/text.js";
import { type Cluster, judge, withAlarms } from "../src/verdict.js";

const DOCUMENTS = [
  '{"a":12345678901234567890,"b":[1.0,1e400,-0.0],"a":"\\" {[,:] \\u00e9\\\\"}',
  " [ ] \r\n",
  '{"empty":{},"none":[[]],"x" : null}',
  '"<img src=x onerror=alert(1)>"',
  "{broken, \ud83d\ude00 \\",
];

test("tokens together are the text", () => {
  for (const text of DOCUMENTS) {
    assert.equal([...tokens(text)].map((token) => token.text).join(""), text);
  }
});

test("indenting changes white space only", () => {
  const bare = (text: string) =>
    [...tokens(text)].filter(({ kind }) => kind !== "space").map((t) => t.text.trim());
  for (const text of DOCUMENTS) {
    assert.deepEqual(bare(indented(text)), bare(text));
    assert.equal(indented(indented(text)), indented(text));
  }
  assert.equal(
    indented('{"a":[1.0,{}],"b":2}'),
    '{\n  "a": [\n    1.0,\n    {}\n  ],\n  "b": 2\n}',
  );
  assert.ok(indented("[".repeat(100_000)).length < 10_000_000);
});

test("an edited text keeps the line ends of the stored one", () => {
  const stored = '{\r\n"a": 1,\n"b": 2,\r\n"c": 3\r}';
  const shown = stored.replace(/\r\n?/g, "\n");
  assert.equal(withLineEnds(stored, shown), stored);
  assert.equal(withLineEnds(stored, shown.replace("2", "20")), stored.replace("2", "20"));
  assert.equal(
    withLineEnds(stored, shown.replace('"b": 2,\n', "")),
    stored.replace('"b": 2,\r\n', ""),
  );
  assert.equal(withLineEnds(stored, `${shown}\n`), `${stored}\r\n`);
  assert.equal(withLineEnds("a\nb", "a\n\nb"), "a\n\nb");
});

test("only what the other text lacks is marked", () => {
  const marked = (text: string, other: string) =>
    changes(text, other)
      .filter(({ changed }) => changed)
      .map((part) => part.text);
  assert.deepEqual(marked('{"a": 1, "b": 2}', '{"x":0,"a":1,"b":3}'), ["2"]);
  assert.deepEqual(marked("[1,2,3]", "[1,3]"), ["2,"]);
  assert.deepEqual(marked("[1]", " [\n1 ] "), []);
  for (const text of DOCUMENTS) {
    const parts = changes(text, "[]").map((part) => part.text);
    assert.equal(parts.join(""), text);
  }
});

test("a key has the shard that the client computes", async () => {
  const { h64 } = await xxhash();
  for (let length = 0; length < 100; length++) {
    const key = "é/k€y".repeat(20).slice(0, length);
    assert.equal(xxh64(key), h64(key), key);
    assert.equal(shardOf(key, 16), Number((h64(key) * 16n) >> 64n));
  }
});

/** A fake store that counts its requests. */
function store(keys: readonly string[]) {
  const sorted = [...keys].sort();
  let questions = 0;
  const read = (prefix: string) => async (start: string, limit: number) => {
    questions++;
    const found = sorted.filter((key) => key.startsWith(prefix) && key >= start).slice(0, limit);
    return found.map((key): Key => ({ key, version: 1n, ttl: undefined }));
  };
  return { read, questions: () => questions };
}

function name(row: Row): string {
  return "folder" in row ? row.folder : row.key.key;
}

test("pages of folders show each key or its folder once", async () => {
  const keys = ["a", "a/", "a//b", "a0", "b/1/2", "b/", "z"];
  for (let n = 0; n < 450; n++) {
    keys.push(`many/${n % 7 === 0 ? `${n}/x` : n}`, `deep/${n % 150}/${n}`);
  }
  for (const [prefix, flat] of [
    ["", false],
    ["", true],
    ["many/", false],
    ["deep/", false],
    ["de", false],
    ["a/", false],
    ["none", false],
  ] as const) {
    const seen: string[] = [];
    const { read } = store(keys);
    let after = "";
    do {
      const page = await list(read(prefix), { prefix, after, flat }, () => undefined);
      assert.ok(page.rows.length <= ROWS_MAX);
      seen.push(...page.rows.map(name));
      after = page.next;
    } while (after !== "");
    const cut = (key: string) =>
      flat ? key : key.slice(0, key.indexOf("/", prefix.length) + 1) || key;
    const expected = new Set(
      keys
        .filter((key) => key.startsWith(prefix))
        .sort()
        .map(cut),
    );
    assert.deepEqual(seen, [...expected], prefix);
  }
});

test("a full folder costs few questions", async () => {
  const { read, questions } = store(Array.from({ length: 5_000 }, (_, n) => `${n % 3}/${n}`));
  const { rows } = await list(read(""), { prefix: "", after: "", flat: false }, () => undefined);
  assert.deepEqual(rows.map(name), ["0/", "1/", "2/"]);
  assert.ok(questions() <= 4, `${questions()}`);
});

test("an address gives back any key", () => {
  for (const key of ["user/1", "a b+c&d=e?f#g%2F", "é😀\u0000", "?"]) {
    const route = parse(address("document", { key }));
    assert.deepEqual([route.page, route.field("key"), route.field("none")], ["document", key, ""]);
  }
  assert.equal(address("keys", { prefix: "user/", after: "" }), "#/keys?prefix=user/");
  assert.equal(parse("").page, "");
});

test("times, sizes and names read well", () => {
  for (const total of [1, 59, 60, 3_661, 90_000, 31_536_000]) {
    assert.equal(seconds(shortSpan(total)), total);
  }
  assert.deepEqual(["90", "1h 30m", " 2D", "", "soon", "-1", "1.5h"].map(seconds), [
    90,
    5_400,
    172_800,
    undefined,
    undefined,
    undefined,
    undefined,
  ]);
  assert.deepEqual([span(0), span(59.6), span(7_500)], ["0 s", "1 min", "2 hours 5 min"]);
  assert.deepEqual([bytes(1), bytes(999), bytes(1_500)], ["1 byte", "999 bytes", "1.50 KB"]);
  assert.deepEqual(
    [listed(["a"]), listed(["a", "b"]), listed([..."abcdefg"])],
    ["a", "a and b", "a, b, c, d and 3 more"],
  );
  assert.equal(visible("a\u202eb\n"), "a\\u{202e}b\\u{a}");
  assert.equal(quoted("it's"), "'it'\\''s'");
});

test("figures are those of the time between two samples", () => {
  const bucket = (bound: string, value: number) => `t_bucket{op="get",le="${bound}"} ${value}`;
  const before = sampleOf(["# HELP t", bucket("0.001", 5), bucket("+Inf", 5), "n 7"].join("\n"));
  const now = sampleOf(
    [bucket("0.001", 6), bucket("0.002", 105), bucket("+Inf", 105), "n 9"].join("\n"),
  );
  assert.equal(slowest("t", 'op="get",', now, before), 0.002);
  assert.equal(slowest("t", 'op="get",', now, now), undefined);
  assert.deepEqual([growth("n", now, before), growth("n", before, now)], [2, 7]);
});

/** A cluster of three nodes and two shards, in which the given nodes are down. */
function cluster(
  away: string[],
  leader = "n1",
  status: MessageInitShape<typeof StatusResponseSchema> = {},
): Cluster {
  const ids = ["n1", "n2", "n3"];
  return {
    nodes: ids.map((id) => create(NodeSchema, { id, state: away.includes(id) ? "down" : "up" })),
    shards: [0, 1].map((id) =>
      create(ShardSchema, { id, leader: id === 0 ? leader : "n1", replicas: ids, voters: ids }),
    ),
    status: create(StatusResponseSchema, { node: "n1", ready: true, writable: true, ...status }),
    settings: undefined,
  };
}

test("the verdict says what is wrong", () => {
  const cases: [Cluster, string, string][] = [
    [cluster([]), "well", "Healthy. All 3 nodes are up."],
    [cluster(["n2"]), "weak", "All documents can be read and written, but n2 is down."],
    [cluster(["n2"], "n2"), "broken", "About 50 % of the documents are unavailable."],
    [cluster(["n2", "n3"]), "broken", "No document can be read or written."],
    [cluster([], "n1", { writable: false }), "broken", "n1 is not accepting writes."],
    [
      cluster([], "n1", { ready: false, notReadyReason: "stopping" }),
      "broken",
      "n1 is not serving requests.",
    ],
  ];
  for (const [given, state, sentence] of cases) {
    const verdict = judge(given);
    assert.deepEqual([verdict.state, verdict.sentence], [state, sentence]);
    assert.equal(verdict.problems.length > 0, state !== "well");
  }
  assert.equal(judge(cluster([])).outlook, "Any one node can fail without loss of availability.");
  assert.match(judge(cluster(["n2"])).outlook, /one more node fails/);
});

test("an urgent alarm is told first, unless something is broken", () => {
  const alarm = (name: string, severity: string) =>
    create(AlarmSchema, {
      name,
      severity,
      text: "the disk is full",
      remedy: "make room",
      nodes: ["n2"],
    });
  const judged = (away: string[], ...alarms: [string, string][]) => {
    const verdict = withAlarms(
      judge(cluster(away)),
      alarms.map(([name, severity]) => alarm(name, severity)),
    );
    return [verdict.state, verdict.sentence, verdict.problems.length];
  };
  const well = ["well", "Healthy. All 3 nodes are up.", 0];
  assert.deepEqual(judged([], ["disk_filling", "warn"]), well);
  assert.deepEqual(judged([], ["at_risk", "page"]), well, "the verdict tells that by itself");
  assert.deepEqual(judged([], ["disk_full", "page"]), ["weak", "n2: the disk is full.", 1]);
  const broken = ["broken", "No document can be read or written."];
  assert.deepEqual(judged(["n1", "n2"], ["disk_full", "page"]).slice(0, 2), broken);
});

test("a total is exact only if every shard was counted", () => {
  const estimate = { keys: 1, bytes: 10 };
  const exact = { keys: 2, bytes: 20, exact: true };
  const shown = [[exact, exact], [exact, estimate], [exact], undefined]
    .map((counted) => totalOf(countsOf([estimate, estimate], counted)))
    .map((total) => `${about(total)}${total.keys}, ${total.bytes}`);
  assert.deepEqual(shown, ["4, 40", "about 3, 30", "about 2, 20", "about 2, 20"]);
});

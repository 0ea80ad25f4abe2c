// Tests index definitions, membership tests and sorted pages without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ItemSchema, QueryPlanSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { formatTest, parseTest, requestTests } from "../src/browse/filter.js";
import { PAGE_ROWS, type Query, UNREAD, withPlan } from "../src/browse/listing.js";
import { advanceSorted } from "../src/browse/sorted.js";
import type { Source } from "../src/browse/source.js";
import {
  createCommand,
  type Draft,
  fieldName,
  parseCommand,
  validate,
} from "../src/indexes/definition.js";
import { matchesPattern } from "../src/pattern.js";

const DRAFT: Draft = {
  name: "by-a",
  prefix: "o/",
  pattern: "",
  fields: "a",
  segments: "",
  delimiter: "/",
};
const { signal } = new AbortController();

test("membership tests have the CLI's syntax, and keep their digits", () => {
  for (const [text, pointer, kind, value] of [
    ['tags contains "x"', "/tags", "contains", '"x"'],
    ["a.b contains word", "/a/b", "contains", '"word"'],
    ['/tags contains "a=b"', "/tags", "contains", '"a=b"'],
    [". contains 12345678901234567891", "", "contains", "12345678901234567891"],
    ['status in ["a", "b"]', "/status", "oneOf", '["a", "b"]'],
    ['tags contains-any ["a",1.0]', "/tags", "containsAny", '["a",1.0]'],
    ["tags contains-any gift", "/tags", "containsAny", '["gift"]'],
    ['a in b, 007,1.0,"c d"', "/a", "oneOf", '["b","007",1.0,"c d"]'],
    ["in in[1.0]", "/in", "oneOf", "[1.0]"],
  ] as const) {
    const parsed = parseTest(text) ?? assert.fail(text);
    const { filter, membership } = requestTests([parsed]);
    assert.deepEqual(filter, []);
    assert.deepEqual(
      membership.map((sent) => [sent.pointer, sent.test]),
      [[pointer, { case: kind, value }]],
    );
    assert.deepEqual(parseTest(formatTest(parsed)), parsed);
  }

  for (const text of [
    "a in 1",
    "a in (1,2)",
    "a in [1",
    "a in b,",
    "a contains",
    "a contains x y",
  ]) {
    assert.equal(parseTest(text), undefined, text);
  }
  assert.equal(parseTest('a="b in [1]"')?.operator, "=");
  assert.deepEqual(parseTest("/a in b=1")?.path, ["a in b"]);
});

test("the form reports each invalid input", () => {
  for (const [name, values] of Object.entries({
    name: ["", "-a", "a b", "é", "a".repeat(65)],
    fields: [
      "",
      "a,",
      "a b",
      "a,/a",
      "a,b,c,d,e",
      "tags[0]",
      "a,-a",
      "-",
      "-each(a)",
      "each(a),each(b)",
      "each(nocase(a))",
      "nocase(a",
      "a)",
      "lower(a)",
      "time(nocase(a))",
    ],
    segments: ["-1", "1.5", "two"],
    delimiter: ["", "a", "::"],
  })) {
    for (const value of values) {
      const { problems } = validate({ ...DRAFT, segments: "1", [name]: value });
      assert.deepEqual(Object.keys(problems), [name], value);
    }
  }
});

test("a definition survives its command", () => {
  const fields = 'status, address.city,"a,b", /x~1y';
  const { definition, problems } = validate({
    ...DRAFT,
    prefix: "-it's $a\n",
    fields,
    segments: "2",
  });
  assert.deepEqual(problems, {});
  assert.deepEqual(definition.fields, ["/status", "/address/city", "/a,b", "/x~1y"]);
  assert.deepEqual(parseCommand(`kvstore ${createCommand(definition)}`), definition);
});

test("a pattern replaces the prefix and the segments, and survives its command", () => {
  const draft = { ...DRAFT, pattern: "it's:*:", segments: "2", delimiter: ":" };
  const { definition, problems } = validate(draft, true);
  assert.deepEqual([problems, definition.prefix, definition.segments], [{}, "", 0]);
  assert.deepEqual(parseCommand(`kvstore ${createCommand(definition)}`), definition);

  for (const pattern of ["", "a:", "a:*", "a*:", "a/*/"]) {
    assert.deepEqual(Object.keys(validate({ ...draft, pattern }, true).problems), ["pattern"]);
  }
});

test("a wildcard matches exactly one segment", () => {
  const keys = ["t/a/o/", "t//o/1/2", "t/a/o", "t/a/b/o/", "t/o/", "u/a/o/"];
  assert.deepEqual(
    keys.filter((key) => matchesPattern(key, "t/*/o/", "/")),
    keys.slice(0, 2),
  );
});

test("field expressions convert between the CLI's and the API's syntax", () => {
  for (const [cli, api] of [
    ["-total", "-/total"],
    ['"-total".a', "/-total/a"],
    ['-"-total"', "-/-total"],
    ["-nocase(a.b)", "-nocase(/a/b)"],
    ['nocase(each("a,b)"))', "nocase(each(/a,b)))"],
    ['"each(a)"', "/each(a)"],
    ["-time(a)", "-time(/a)"],
    ["time(each(a))", "time(each(/a))"],
    ["each", "/each"],
    ["each(.)", "each()"],
    ["-.", "-"],
  ] as const) {
    assert.equal(fieldName(api), cli);

    const { definition, problems } = validate({ ...DRAFT, fields: `${cli}, nocase(/z)` });
    assert.deepEqual([definition.fields, problems], [[api, "nocase(/z)"], {}]);
    assert.deepEqual(parseCommand(`kvstore ${createCommand(definition)}`), definition);
  }
});

test("the server's command is parsed completely, or not at all", () => {
  const start = "kvstore index create i";
  const plain = { name: "i", prefix: "", pattern: "", segments: 0, delimiter: "" };
  assert.deepEqual(parseCommand(`${start} --prefix '' --fields a,/b/c`), {
    ...plain,
    fields: ["/a", "/b/c"],
  });
  assert.deepEqual(parseCommand(`${start} --prefix 'a b' --field '' --field /a,b`), {
    ...plain,
    prefix: "a b",
    fields: ["", "/a,b"],
  });

  for (const rest of ["", "--fields", "--fields a --unique yes", "--fields 'a", '--fields "a"']) {
    assert.equal(parseCommand(`${start} ${rest}`), undefined, rest);
  }
});

/** A server whose responses have at most `responseMax` items, and whose tokens are offsets. */
function sortedStore(keys: string[], responseMax: number): Pick<Source, "range"> {
  return {
    async range({ pageToken, limit }) {
      const start = Number(pageToken);
      const end = start + Math.min(limit, responseMax);
      const items = keys.slice(start, end).map((key) => create(ItemSchema, { key }));
      return { items, prefixes: [], nextPageToken: end < keys.length ? String(end) : "" };
    },
  };
}

test("sorted pages are full, and list every match once in the server's order", async () => {
  const keys = Array.from({ length: 2_345 }, (_, n) => String((n * 7_919) % 10_007));
  const all = {
    prefix: "",
    scopes: [""],
    delimiter: "",
    filter: [],
    membership: [],
    ignoreCase: [],
    asTime: [],
    index: "",
  };

  for (const responseMax of [7, 100, 5_000]) {
    for (const contains of ["", "1", "77", "none"]) {
      const store = sortedStore(keys, responseMax);
      const seen: string[] = [];
      let query: Query = { ...all, contains, sort: ["/n"], cursor: "", reverse: false };
      for (let more = true; more;) {
        let listing = UNREAD;
        while (listing.resume) {
          listing = await advanceSorted(store, query, listing, signal);
        }

        more = listing.more;
        assert.ok(more ? listing.items.length === PAGE_ROWS : listing.items.length <= PAGE_ROWS);
        seen.push(...listing.items.map(({ key }) => key));
        query = { ...query, cursor: listing.nextToken ?? "" };
      }
      assert.deepEqual(
        seen,
        keys.filter((key) => key.includes(contains)),
      );
    }
  }
});

test("a page's plan reports a scan in any of its requests", () => {
  const scan = create(QueryPlanSchema, {
    shardsScanned: 1,
    scanReason: "why",
    advice: "how",
    rowsExamined: 5n,
  });
  const lookup = create(QueryPlanSchema, {
    indexes: ["i"],
    rowsExamined: 2n,
    entriesExamined: 3n,
    rowsSkipped: 4n,
  });
  assert.deepEqual([scan, lookup, lookup].reduce(withPlan, undefined), {
    indexes: ["i"],
    scanned: true,
    reason: "why",
    advice: "how",
    examined: 9,
    entries: 6,
    skipped: 8,
  });
});

// Tests the data browser's parsers and pagination without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ItemSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { extract, parsePath, pointerOf, suggestFields } from "../src/browse/fields.js";
import {
  formatTest,
  inferType,
  operandOf,
  parseTest,
  type Test,
  withOtherType,
} from "../src/browse/filter.js";
import { compareKeys, scopesOf, suggestDelimiter } from "../src/browse/keys.js";
import {
  advance,
  applyChanges,
  type Change,
  PAGE_ROWS,
  type Query,
  UNREAD,
} from "../src/browse/listing.js";
import type { Source } from "../src/browse/source.js";
import { ITERATIONS } from "./support/json.js";

const SEED = Number(process.env.SEED ?? 46);
const ALL: Query = {
  prefix: "",
  scopes: [""],
  delimiter: "",
  contains: "",
  filter: [],
  membership: [],
  sort: [],
  ignoreCase: [],
  asTime: [],
  index: "",
  cursor: "",
  reverse: false,
};
const { signal } = new AbortController();

let state = SEED;
function pick<T>(values: readonly T[]): T {
  state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
  return values[(state >>> 8) % values.length] as T;
}

function word(alphabet: string): string {
  return Array.from({ length: pick([1, 2, 3, 5, 7]) }, () => pick([...alphabet])).join("");
}

const item = (key: string, version = 5n) => create(ItemSchema, { key, version });
const bytewise = (a: string, b: string) => Buffer.compare(Buffer.from(a), Buffer.from(b));

/** Emulates the Range of a node. `keys` must be sorted. */
function store(keys: string[]): Source {
  return {
    async range({ prefix, delimiter, startKey = "", endKey, reverse, pageToken, limit }) {
      const folders = new Set<string>();
      const names = keys
        .filter(
          (key) =>
            key.startsWith(prefix) &&
            compareKeys(key, startKey) >= 0 &&
            (!endKey || compareKeys(key, endKey) < 0),
        )
        .map((key) => {
          const at = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
          if (!delimiter || at < 0) {
            return key;
          }
          const folder = key.slice(0, at + delimiter.length);
          folders.add(folder);
          return folder;
        });
      const found = [...new Set(names)];
      const end = Number(pageToken) + limit;
      const page = (reverse ? found.reverse() : found).slice(end - limit, end);
      return {
        items: page.filter((name) => !folders.has(name)).map((key) => item(key)),
        prefixes: page.filter((name) => folders.has(name)),
        nextPageToken: end < found.length ? String(end) : "",
      };
    },
    async *values(wanted: string[]) {
      yield wanted.map((key) => item(key));
    },
  };
}

async function read(keys: string[], query: Query) {
  let listing = UNREAD;
  while (listing.resume) {
    listing = await advance(store(keys), query, listing, signal);
  }
  return listing;
}

test(`pages list every key once, in both directions (seed ${SEED})`, async () => {
  for (let round = 0; round < 60; round++) {
    const keys = [...new Set(Array.from({ length: 2_000 }, () => word("aab/:0\uffff😀")))].sort(
      bytewise,
    );
    const prefix = pick(["", "", "a", "a/"]);
    const scopes = scopesOf(prefix, pick([[""], ["😀", "a", "ab", "\uffff"]]));
    const delimiter = scopes.length > 1 ? "" : pick(["", "/", "::"]);
    const query = {
      ...ALL,
      prefix,
      scopes,
      delimiter,
      contains: pick(["", "", "a"]),
      reverse: pick([true, false]),
    };
    const seen: string[] = [];
    for (let more = true; more;) {
      const page = await read(keys, { ...query, cursor: seen.at(-1) ?? "" });
      more = page.more;
      assert.ok(more ? page.items.length === PAGE_ROWS : page.items.length <= PAGE_ROWS);
      seen.push(...page.items.map(({ key }) => key));
    }
    const expected = keys.filter((key) => {
      const rest = key.slice(prefix.length);
      return (
        scopes.some((scope) => key.startsWith(scope)) &&
        rest.includes(query.contains) &&
        !(delimiter && rest.includes(delimiter))
      );
    });
    assert.deepEqual(seen, query.reverse ? expected.reverse() : expected, JSON.stringify(query));
  }
});

test("changes apply only within the page, and never replace a newer version", () => {
  const listing = {
    ...UNREAD,
    resume: undefined,
    more: true,
    items: [item("c"), item("e"), item("g")],
  };
  const changes: Change[] = [
    ...["a", "b", "d", "d/1", "h"].map((key): Change => ({ kind: "written", item: item(key) })),
    { kind: "deleted", item: item("c", 4n) },
    { kind: "expired", item: item("e") },
  ];
  const { items } = applyChanges({ ...ALL, cursor: "b", delimiter: "/" }, listing, changes);
  assert.equal(items.map(({ key }) => key).join(), "c,d,g");
});

test(`any field and operand survive formatting and extraction (seed ${SEED})`, () => {
  const alphabet = 'a1.$"\\/~ =!<,(){}[]:\n\u2028é';
  for (let round = 0; round < ITERATIONS; round++) {
    const path = [word(alphabet), "1", word(alphabet)];
    const operand = pick([
      JSON.stringify(word(alphabet)),
      "12345678901234567890",
      "1.0",
      '{"a": [ ]}',
    ]);
    const original: Test = pick<Test>([
      { path, operator: pick(["=", "!=", "<", ">="]), operand },
      { path, operator: "!exists", operand: "" },
    ]);
    assert.deepEqual(parseTest(formatTest(original)), original);
    assert.deepEqual(parsePath(pointerOf(path)), path);
    const [outer, , inner] = path.map((name) => JSON.stringify(name));
    const document = ` {${outer}:0, ${outer} : [{}, {${inner}:\n${operand} }]}`;
    assert.equal(extract(document, path), operand);
    assert.equal(extract(document, [...path, "missing"]), undefined);
    assert.doesNotThrow(() => parseTest(word(alphabet) + word(alphabet)));
  }
});

test("the syntax of other query languages is rejected", () => {
  for (const text of [
    "a=1 and b=2",
    "tags[0]=1",
    "$.a=1",
    "a=>1",
    "a<>1",
    "a='x'",
    "a>=",
    "a",
    "",
  ]) {
    assert.equal(parseTest(text), undefined, text);
  }
});

test("a value's type follows the field's samples", () => {
  const fields = suggestFields(['{"zip":"10115","a":{"b c":1},"tags":[1,2]}']);
  assert.deepEqual([...fields.keys()], ["zip", 'a."b c"', "tags"]);
  assert.equal(inferType("42", fields.get("zip")?.values), "string");
  const operands = ["42", '"42"', "007", "New York", "true"].map((text) =>
    operandOf(text, inferType(text)),
  );
  assert.deepEqual(operands, ["42", '"42"', '"007"', '"New York"', "true"]);
});

test("arrays are suggested with samples of all their elements", () => {
  const fields = suggestFields([
    '{"tags":["a","b"],"none":[],"grid":[[1, 2],[3]],"items":[{"sizes":[7]}],"map":{"0":1}}',
    '{"tags":null}',
    "[true]",
  ]);

  assert.deepEqual(
    Array.from(fields, ([name, { elements }]) => [name, elements && [...elements]]),
    [
      ["tags", ['"a"', '"b"']],
      ["none", []],
      ["grid", ["[1,2]", "[3]"]],
      ["items", ['{"sizes":[7]}']],
      ["items.0.sizes", ["7"]],
      ["map.0", undefined],
      [".", ["true"]],
    ],
  );
});

test("filters accept .5 and combining marks, and offer a literal as a string", () => {
  assert.equal(parseTest("price>-.5")?.operand, "-0.5");
  assert.equal(operandOf(".5", inferType(".5")), "0.5");
  assert.equal(operandOf(".5", "string"), '".5"');
  assert.deepEqual(parseTest("ज़िला=दिल्ली")?.path, ["ज़िला"]);
  assert.equal(withOtherType({ path: [], operator: "=", operand: "true" })?.operand, '"true"');
});

test("a delimiter is suggested only if it groups the keys", () => {
  const suggested = (pattern: string) =>
    suggestDelimiter(
      [..."123456"].map((n) => pattern.replace("N", n)),
      "",
      "/",
    );
  assert.deepEqual(["user:N", "N.json", "a:b/N"].map(suggested), [":", undefined, undefined]);
});

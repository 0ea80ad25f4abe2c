// The import parser and the export format, without a node or a browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Entry } from "../src/api.js";
import { formatEntry } from "../src/transfer/format.js";
import { BYTES_MAX } from "../src/transfer/limits.js";
import { parseFile } from "../src/transfer/parse.js";
import { checkFile, PROBLEMS_MAX } from "../src/transfer/plan.js";
import { exportKeys } from "../src/transfer/selection.js";
import { ITERATIONS } from "./support/json.js";

const SEEDS = Math.ceil(ITERATIONS / 7);
const { signal } = new AbortController();
const SCALARS = [
  "null",
  "true",
  "-0",
  "1.50",
  "1e999",
  "12345678901234567890",
  '""',
  '"é 😀"',
  String.raw`"\ud800"`,
  String.raw`"}\"],\\"`,
];
const LINE = '{"key":"a","value":1}';

function generator(seed: number) {
  let state = Math.imul(seed + 1, 0x9e3779b1);
  const below = (limit: number): number => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
  const pick = <T>(values: readonly T[]): T => values[below(values.length)] as T;
  const some = <T>(make: () => T): T[] => Array.from({ length: below(4) }, make);
  const space = (): string => pick(["", "", "", "", " ", "\t", "\r\n"]);
  const json = (depth: number): string => {
    const scalar = () => pick(SCALARS);
    const array = () => `[${some(() => json(depth - 1))}]`;
    const object = () =>
      `{${some(() => `"${pick(["key", "value"])}"${space()}:${json(depth - 1)}`)}}`;
    return space() + pick(depth > 0 ? [scalar, array, object] : [scalar])() + space();
  };
  const entries = Array.from({ length: 1 + below(4) }, (_, index) => ({
    key: pick(["k", '"\\', "\n\0", "😀\u2028"]) + index,
    content: below(4) ? { text: json(3) } : { raw: Uint8Array.from(some(() => below(256))) },
    ttl: pick([undefined, 1, 2 ** 32 - 1]),
  }));
  const lines = entries.map(({ content, ...rest }) =>
    formatEntry({ ...rest, ...content, version: 7n }),
  );
  return { below, pick, entries, lines };
}

function parse(input: string | Buffer) {
  const items = [...parseFile(Buffer.from(input))];
  return {
    entries: items
      .filter((item) => "key" in item)
      .map(({ key, content, ttl }) => ({ key, content, ttl })),
    problems: items
      .filter((item) => "message" in item)
      .map(({ line, message }) => `${line}: ${message}`),
  };
}

test("random exports are read back exactly in every layout and encoding", () => {
  for (let seed = 0; seed < SEEDS; seed++) {
    const { entries, lines } = generator(seed);
    const layouts = [
      ...["\n", "\r\n\r\n", "\r", ""].map((end) => lines.join(end)),
      `\n[\n  ${lines.join(",\n  ")}\n]\n`,
    ];
    for (const text of layouts.flatMap((layout) => [layout, `\ufeff${layout}`])) {
      for (const file of [
        text,
        Buffer.from(text, "utf16le"),
        Buffer.from(text, "utf16le").swap16(),
      ]) {
        assert.deepEqual(parse(file), { entries, problems: [] }, `seed ${seed}`);
      }
    }
  }
});

test("a mutated file is rejected, or read as JSON.parse reads it", () => {
  let accepted = 0;
  for (let seed = 0; seed < 10 * SEEDS; seed++) {
    const { below, pick, lines } = generator(seed);
    const original = Buffer.from(`[${lines.join(",\n")}]`);
    const at = below(original.length);
    const inserted = Buffer.from(pick(["", ...'{}[]",:\\ \n0e-\0\xff']), "latin1");
    const file = Buffer.concat([
      original.subarray(0, at),
      inserted,
      original.subarray(at + below(3)),
    ]);
    assert.notDeepEqual(parse(original.subarray(0, at)).problems, [], `seed ${seed}, truncated`);
    const { entries, problems } = parse(file);
    if (problems.length === 0) {
      accepted++;
      const expected = JSON.parse(file.toString()).map(
        (it: { key: string; raw?: string; text: string; value?: unknown }) => [
          it.key,
          it.raw === undefined
            ? "value" in it
              ? it.value
              : JSON.parse(it.text)
            : [...Buffer.from(it.raw, "base64")],
        ],
      );
      const actual = entries.map(({ key, content }) => [
        key,
        "raw" in content ? [...content.raw] : JSON.parse(content.text),
      ]);
      assert.deepEqual(actual, expected, `seed ${seed}`);
    }
  }
  assert.ok(accepted > SEEDS);
});

test("value, text and REST strings follow the CLI's rules", () => {
  for (const [fields, text] of [
    ['"value": {\n  "n": 1.0\n}', '{\n  "n": 1.0\n}'],
    ['"value":[1],"text":" [ 1 ]"', " [ 1 ]"],
    ['"value":[2],"text":" [ 1 ]"', "[2]"],
    ['"value":"[1]","version":"3"', "[1]"],
    ['"value":"[1]","version":3', '"[1]"'],
    ['"value":null,"raw":null,"ttl":null,"lease":null', "null"],
  ]) {
    assert.deepEqual(parse(`{\n"key": "a",\n${fields}\n}`).entries, [
      { key: "a", content: { text }, ttl: undefined },
    ]);
  }
});

test("problems name their line and cause", () => {
  const cases: [string | Buffer, RegExp][] = [
    [" \n", /no entries/],
    ["id;name\n1;Ada", /CSV.*kvstore batch/],
    [Buffer.from([0x1f, 0x8b, 8, 0]), /compressed/],
    [Buffer.from(`${LINE}\n{"key":"é","value":1}`, "latin1"), /^2: .*not valid UTF-8/],
    [`${LINE}\r\n\r\n{"key":"b",\r\n"value":1,}`, /^4: .*comma/],
    [`${LINE}\n{"key":"b","value":1\n${LINE}`, /starts in line 2/],
    [`[${LINE},\n]`, /^2: .*comma/],
    [`[${LINE}`, /truncated/],
    ['{"key":"a","value":NaN}', /Found "NaN"/],
    ['{"id":1}', /no "key".*--key/],
    ['{"key":"","value":1}', /non-empty string/],
    ['{"key":"\\ud800","value":1}', /surrogate/],
    ['{"key":"a"}', /no value/],
    ['{"key":"a","value":1,"tll":5}', /Unknown field "tll"/],
    ['{"key":"a","value":1,"value":2}', /appears twice/],
    ['{"key":"a","value":1,"ttl":1.5}', /whole number of seconds/],
    ['{"key":"a","value":1,"raw":""}', /cannot be combined/],
    ['{"key":"a","raw":"a"}', /base64/],
    ['{"key":"a","text":"{"}', /not JSON/],
    [`{"key":"a","value":${"[".repeat(129)}${"]".repeat(129)}}`, /128/],
  ];
  for (const [file, expected] of cases) {
    assert.match(parse(file).problems.join("\n"), expected);
  }
  assert.deepEqual(parse(`{"key":"a","value":${"[".repeat(128)}${"]".repeat(128)}}`).problems, []);
});

test("imports and exports are bounded", async () => {
  const check = (file: Blob) => checkFile(file, { prefix: "", canWrite: () => true }, signal);
  assert.equal((await check(new Blob([LINE.repeat(500)]))).problems.length, PROBLEMS_MAX);
  assert.match(
    (await check({ size: BYTES_MAX + 1 } as Blob)).problems[0]?.message ?? "",
    /kvstore batch/,
  );
  const entry = { key: "a", text: `"${"x".repeat(1 << 20)}"`, version: 1n } as Entry;
  async function* range() {
    yield* Array<Entry>(BYTES_MAX >> 20).fill(entry);
  }
  assert.equal(
    await exportKeys(
      { range, query: range },
      { prefix: "", filter: [], ignoreCase: [], asTime: [] },
      "snapshot",
      signal,
      () => {},
    ),
    "too large",
  );
});

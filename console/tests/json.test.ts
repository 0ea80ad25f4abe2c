// Text-level JSON handling, compared with JSON.parse, and the editor's diff and merge.

import assert from "node:assert/strict";
import { test } from "node:test";

import { diffLines, merge } from "../src/document/codemirror/diff.js";
import { layoutOf } from "../src/document/layout.js";
import {
  changes,
  compacted,
  elements,
  extract,
  indented,
  members,
  syntaxError,
  tokens,
  withLineEnds,
} from "../src/json.js";
import { property } from "./support/json.js";

function parses(text: string): boolean {
  try {
    JSON.parse(text);
    // An unescaped lone surrogate has no UTF-8 encoding.
    return !/\p{Cs}/u.test(text);
  } catch {
    return false;
  }
}

const joined = (parts: Iterable<{ text: string }>) => [...parts].map(({ text }) => text).join("");

property("validation agrees with JSON.parse on mutated documents", (random) => {
  const text = random.mutant();
  const error = syntaxError(text);
  assert.equal(error === undefined, parses(text), JSON.stringify(text));
  assert.ok(!error || (error.from <= error.to && error.to <= text.length));
  assert.equal(joined(tokens(text)), text);
  assert.equal(joined(changes(text, "[]")), text);
  assert.equal(indented(text).replace(/\s/g, ""), text.replace(/\s/g, ""));
});

property("formatting changes only the white space between tokens", (random) => {
  const parts = random.tokens();
  const text = random.text(parts);
  assert.equal(syntaxError(text), undefined);
  assert.equal(compacted(text), parts.join(""));
  assert.equal(compacted(indented(text)), parts.join(""));
  assert.equal(indented(indented(text)), indented(text));
  const value = JSON.parse(text);
  assert.equal(indented(JSON.stringify(value)), JSON.stringify(value, null, 2));
});

property("an untouched draft restores the stored text", (random) => {
  const text = random.text();
  for (const stored of [text, compacted(text), `${compacted(text, " ")}\r\n`, indented(text)]) {
    const layout = layoutOf(stored);
    assert.equal(layout.restore(layout.text), stored);
  }
});

property("every pointer selects the same value as JSON.parse", (random) => {
  const text = random.text();
  const walk = (value: unknown, pointer: string): void => {
    const part = extract(text, pointer) ?? assert.fail(`${pointer} in ${text}`);
    assert.ok(text.includes(part));
    assert.deepEqual(JSON.parse(part), value);
    assert.equal(extract(text, `${pointer}/00`), undefined);
    for (const [name, child] of Object.entries((typeof value === "object" && value) || {})) {
      walk(child, `${pointer}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`);
    }
  };
  walk(JSON.parse(text), "");
});

property("members and elements keep their text, order and duplicates", (random) => {
  const values = Array.from({ length: random.below(4) }, () => random.text());
  assert.deepEqual(
    [...elements(` [${values} ]`)],
    values.map((value) => value.trim()),
  );
  assert.deepEqual(
    [...members(`{${values.map((value) => `"\\u0061:" :${value}`)}}`)],
    values.map((value) => ["a:", value.trim()]),
  );
});

test("errors have a line, a column and a plain message", () => {
  for (const [text, expected] of Object.entries({
    "": /^1:1 Enter a JSON value/,
    '{\r\n "a": 1,\r\n}': /^2:8 Remove the comma/,
    '{"a": 1\n"b": 2}': /^2:1 Expected a comma or }, but found a string/,
    "{oops": /^1:2 Expected a name in double quotes, but found "oops"/,
    "['a']": /^1:2 Use straight double quotes/,
    "[01]": /^1:2 Invalid number/,
    "[True]": /^1:2 Put text in double quotes/,
    '["a\n]': /^1:2 .* no closing quote/,
    '"C:\\dir"': /^1:4 Unknown escape/,
    "1 // one": /^1:3 .* comments/,
    ["[".repeat(100_000)]: /^1:129 .* 128 levels/,
  })) {
    const error = syntaxError(text);
    assert.match(`${error?.line}:${error?.column} ${error?.message}`, expected);
  }
});

test("indentation is bounded", () => {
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
});

property("a diff and a one-sided merge reproduce the new text", (random) => {
  const [before, after] = [indented(random.text()), indented(random.text())];
  assert.equal(merge(before, after, before), after);
  assert.equal(merge(before, before, after), after);
  const rows = diffLines(before, after);
  const without = (text: string, kind: string) =>
    text
      .split("\n")
      .filter(
        (_, index) =>
          !rows.some((row) => row.kind === kind && "line" in row && row.line === index + 1),
      );
  assert.deepEqual(without(before, "removed"), without(after, "added"));
});

test("a merge combines separate changes and rejects overlapping changes", () => {
  assert.equal(merge("a\nb\nc", "A\nb\nc", "a\nB\nc\nd"), "A\nB\nc\nd");
  assert.equal(merge("a\nb\nc", "a\nB\nc", "a\nc"), undefined);
  assert.equal(merge("a\nb", "a\nx\nb", "a\ny\nb"), undefined);
});

test("a long diff is bounded, and finds changed lines that share a symbol", () => {
  const lines = Array.from({ length: 60_000 }, (_, n) => String(n));
  const before = lines.join("\n");
  assert.deepEqual(diffLines(before, "x").at(-2), { kind: "omitted", lines: 59_800 });
  [lines[0], lines[0xd7fe]] = [String(0xd7fe), "0"];
  assert.equal(diffLines(before, lines.join("\n"))[0]?.kind, "removed");
});

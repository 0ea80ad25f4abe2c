// Handles JSON as text. Values are never parsed, because that would round large numbers. The stored
// text is shown and saved character for character.

import { isSpace } from "./json-syntax.js";

export { DEPTH_MAX, type JsonError, syntaxError } from "./json-syntax.js";

export type Kind = "name" | "string" | "number" | "word" | "mark" | "space";

export interface Token {
  readonly kind: Kind;
  readonly text: string;
}

const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|(-?\d[\d.eE+-]*)|([a-z]+)|([{}[\],:])|(\s+)|./gsuy;
/** Deeper levels are not indented further, which bounds the length of the result. */
const INDENTED_MAX = 40;

/** Splits a text into tokens. Concatenating them restores the text, even if it is invalid JSON. */
export function* tokens(text: string): Generator<Token, void, undefined> {
  for (const [all, string, colon, number, word, , space] of text.matchAll(TOKEN)) {
    if (string !== undefined) {
      yield { kind: colon === undefined ? "string" : "name", text: string };
      if (colon !== undefined) {
        yield { kind: "mark", text: colon };
      }
    } else {
      const kind =
        number !== undefined
          ? "number"
          : word !== undefined
            ? "word"
            : space !== undefined
              ? "space"
              : "mark";
      yield { kind, text: all };
    }
  }
}

/** Returns the offset after the string, literal or single character at `start`. */
function tokenEnd(text: string, start: number): number {
  let at = start;
  if (text[at] === '"') {
    at++;
    while (at < text.length && text[at] !== '"') {
      at += text[at] === "\\" ? 2 : 1;
    }
    return at + 1;
  }
  while (at < text.length && !'{}[],:" \n\r\t'.includes(text.charAt(at))) {
    at++;
  }
  return Math.max(at, start + 1);
}

/** Replaces the white space before each token. `gap` receives the tokens' first characters. */
function respaced(text: string, gap: (previous: string, next: string) => string): string {
  let [result, previous, copied, at] = ["", "", 0, 0];
  while (at < text.length) {
    const end = at;
    while (isSpace(text[at])) {
      at++;
    }
    const next = text.charAt(at);
    const space = next && gap(previous, next);
    if (space || at > end) {
      result += text.slice(copied, end) + space;
      copied = at;
    }
    previous = next;
    at = tokenEnd(text, at);
  }
  return result + text.slice(copied);
}

const opens = (char: string): boolean => char === "{" || char === "[";
const closes = (char: string): boolean => char === "}" || char === "]";
const LINE_BREAKS = Array.from({ length: INDENTED_MAX + 1 }, (_, n) => `\n${"  ".repeat(n)}`);

/** Pretty-prints valid JSON. Changes only white space. */
export function indented(text: string): string {
  let depth = 0;
  return respaced(text, (previous, next) => {
    const step = Number(opens(previous)) - Number(closes(next));
    depth += step;
    if (step !== 0 || previous === ",") {
      return LINE_BREAKS[Math.min(depth, INDENTED_MAX)] ?? "\n";
    }
    return previous === ":" ? " " : "";
  });
}

/** Removes the white space from valid JSON, and puts `space` after each comma and colon. */
export function compacted(text: string, space = ""): string {
  return respaced(text, (previous) => (previous === "," || previous === ":" ? space : ""));
}

/** Yields the comma-separated parts of valid JSON, if it starts with the bracket `open`. */
function* children(text: string, open: string): Generator<string, void, undefined> {
  if (!text.trimStart().startsWith(open)) {
    return;
  }
  let start = text.indexOf(open) + 1;
  for (let at = start, depth = 1; depth > 0 && at < text.length; at = tokenEnd(text, at)) {
    const char = text.charAt(at);
    depth += Number(opens(char)) - Number(closes(char));
    if (depth === 0 || (depth === 1 && char === ",")) {
      const child = text.slice(start, at).trim();
      if (child !== "") {
        yield child;
      }
      start = at + 1;
    }
  }
}

/** Yields the text of each element of a valid array. Other values have no elements. */
export function elements(text: string): Generator<string, void, undefined> {
  return children(text, "[");
}

/** Yields the decoded name and the value's text of each member, including duplicates. */
export function* members(text: string): Generator<[string, string], void, undefined> {
  for (const member of children(text, "{")) {
    const end = tokenEnd(member, 0);
    yield [JSON.parse(member.slice(0, end)), member.slice(member.indexOf(":", end) + 1).trim()];
  }
}

/** Returns the text at a JSON Pointer (RFC 6901). The last duplicate counts, as on the server. */
export function extract(text: string, pointer: string): string | undefined {
  if (/^[^/]|~(?![01])/.test(pointer)) {
    return undefined;
  }
  let part: string | undefined = text.trim();
  for (const step of pointer.split("/").slice(1)) {
    if (part?.startsWith("[")) {
      part = /^(0|[1-9]\d*)$/.test(step) ? [...elements(part)][Number(step)] : undefined;
    } else {
      part = new Map(members(part ?? "")).get(step.replaceAll("~1", "/").replaceAll("~0", "~"));
    }
  }
  return part;
}

/**
 * Restores the stored line endings in an edited text, because a text field uses only "\n".
 * Unchanged lines keep their endings, and new lines get the ending of the first line.
 */
export function withLineEnds(stored: string, edited: string): string {
  if (!stored.includes("\r")) {
    return edited;
  }
  const ends = stored.match(/\r\n?|\n/g) ?? [];
  const before = stored.split(/\r\n?|\n/);
  const after = edited.split("\n");
  const shorter = Math.min(before.length, after.length);
  const grown = after.length - before.length;
  let head = 0;
  while (head < shorter && before[head] === after[head]) {
    head++;
  }
  let tail = 0;
  while (tail < shorter - head && before.at(-1 - tail) === after.at(-1 - tail)) {
    tail++;
  }
  const endOf = (line: number): string => {
    const kept =
      line < head ? ends[line] : line >= after.length - 1 - tail ? ends[line - grown] : undefined;
    return line === after.length - 1 ? "" : (kept ?? ends[0] ?? "\n");
  };
  return after.map((line, index) => line + endOf(index)).join("");
}

/** The maximum number of token pairs to compare. A larger difference is marked as one block. */
const PAIRS_MAX = 1_000_000;

/** Splits `text` into parts that `other` has and parts that it lacks. Spaces do not count. */
export function changes(text: string, other: string): { text: string; changed: boolean }[] {
  const all = [...tokens(text)];
  const ours = all.filter(({ kind }) => kind !== "space").map((token) => token.text);
  const theirs = [...tokens(other)].filter(({ kind }) => kind !== "space").map((t) => t.text);
  const shorter = Math.min(ours.length, theirs.length);
  let head = 0;
  while (head < shorter && ours[head] === theirs[head]) {
    head++;
  }
  let tail = 0;
  while (tail < shorter - head && ours.at(-1 - tail) === theirs.at(-1 - tail)) {
    tail++;
  }
  const middle = ours.slice(head, ours.length - tail);
  const kept = common(middle, theirs.slice(head, theirs.length - tail));
  const parts: { text: string; changed: boolean }[] = [];
  let at = -head;
  for (const { kind, text } of all) {
    const changed = kind !== "space" && at >= 0 && at < middle.length && !kept.has(at);
    at += kind === "space" ? 0 : 1;
    const last = parts.at(-1);
    if (last?.changed === changed) {
      last.text += text;
    } else {
      parts.push({ text, changed });
    }
  }
  return parts;
}

/** Returns the indexes in `left` of the longest common subsequence with `right`. */
function common(left: readonly string[], right: readonly string[]): ReadonlySet<number> {
  const kept = new Set<number>();
  if (left.length * right.length > PAIRS_MAX) {
    return kept;
  }
  // The length of the longest common subsequence that starts at each pair of indexes.
  const width = right.length + 1;
  const lengths = new Uint32Array((left.length + 1) * width);
  const length = (i: number, j: number): number => lengths[i * width + j] ?? 0;
  for (let i = left.length - 1; i >= 0; i--) {
    for (let j = right.length - 1; j >= 0; j--) {
      lengths[i * width + j] =
        left[i] === right[j]
          ? length(i + 1, j + 1) + 1
          : Math.max(length(i + 1, j), length(i, j + 1));
    }
  }
  for (let i = 0, j = 0; i < left.length && j < right.length;) {
    if (left[i] === right[j]) {
      kept.add(i++);
      j++;
    } else if (length(i + 1, j) >= length(i, j + 1)) {
      i++;
    } else {
      j++;
    }
  }
  return kept;
}

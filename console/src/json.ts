// Handles JSON as text. Values are never parsed, because that would round large numbers. The stored
// text is shown and saved character for character.

export type Kind = "name" | "string" | "number" | "word" | "mark" | "space";

export interface Token {
  readonly kind: Kind;
  readonly text: string;
}

const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|(-?\d[\d.eE+-]*)|([a-z]+)|([{}[\],:])|(\s+)|./gsy;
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

/** Pretty-prints the text. Changes only white space. */
export function indented(text: string): string {
  const parts: string[] = [];
  let depth = 0;
  let opened = false;
  const newLine = (): void => void parts.push("\n", "  ".repeat(Math.min(depth, INDENTED_MAX)));
  for (const { kind, text: token } of tokens(text)) {
    const mark = kind === "mark" ? token.trim() : "";
    if (kind === "space") {
      continue;
    }
    if (mark === "}" || mark === "]") {
      depth--;
      if (!opened) {
        newLine();
      }
    } else if (opened) {
      newLine();
    }
    parts.push(mark === ":" ? ": " : mark || token);
    opened = mark === "{" || mark === "[";
    if (opened) {
      depth++;
    } else if (mark === ",") {
      newLine();
    }
  }
  return parts.join("");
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
  for (let i = 0, j = 0; i < left.length && j < right.length; ) {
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

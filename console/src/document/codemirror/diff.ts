// A line diff and a three-way merge, on top of CodeMirror's implementation of Myers' algorithm.

import { diff } from "@codemirror/merge";

const CONTEXT_LINES = 3;
/** After this time, the diff reports larger blocks as changed than necessary. */
const TIMEOUT_MS = 500;
/** The limits for each side of a block, and for the whole diff. */
const BLOCK_ROWS_MAX = 200;
const ROWS_MAX = 1_000;
/** The number of UTF-16 code units below the surrogates. */
const SYMBOLS = 0xd800;

/** Lines `fromA` to `toA` of the old text became lines `fromB` to `toB`. The ends are exclusive. */
interface Block {
  fromA: number;
  toA: number;
  fromB: number;
  toB: number;
}

export type DiffRow =
  | {
      readonly kind: "same" | "removed" | "added";
      readonly line: number;
      readonly text: string;
      /** The line that this line replaces, or that replaces it. */
      readonly counterpart?: string | undefined;
    }
  /** Unchanged lines are skipped, and changed lines beyond the limits are omitted. */
  | { readonly kind: "skipped" | "omitted"; readonly lines: number };

/** Returns the changed blocks. The library compares characters, so each line becomes one symbol. */
function blocksOf(a: readonly string[], b: readonly string[]): Block[] {
  // Lines that the other text lacks become symbol 0 in `a` and 1 in `b`, and so match nothing.
  const inB = new Set(b);
  const shared = [...new Set(a)].filter((line) => inB.has(line));
  const symbols = new Map(shared.map((line, index) => [line, 2 + (index % (SYMBOLS - 2))]));
  const encode = (lines: readonly string[], unshared: number): string =>
    lines.map((line) => String.fromCharCode(symbols.get(line) ?? unshared)).join("");
  const changes = diff(encode(a, 0), encode(b, 1), { timeout: TIMEOUT_MS });
  const end = { fromA: a.length, toA: a.length, fromB: b.length, toB: b.length };
  const blocks: Block[] = [];
  let [atA, atB] = [0, 0];
  for (const change of [...changes, end]) {
    // In a very long text, different lines can share a symbol.
    for (; atA < change.fromA; atA++, atB++) {
      if (a[atA] !== b[atB]) {
        blocks.push({ fromA: atA, toA: atA + 1, fromB: atB, toB: atB + 1 });
      }
    }
    blocks.push(change);
    [atA, atB] = [change.toA, change.toB];
  }
  return blocks.slice(0, -1);
}

/** Returns a unified diff of bounded length, which is empty if the texts are equal. */
export function diffLines(before: string, after: string): DiffRow[] {
  const [a, b] = [before ? before.split("\n") : [], after ? after.split("\n") : []];
  const rows: DiffRow[] = [];
  const unchanged = (from: number, to: number): void => {
    const gapStart = from === 0 ? 0 : from + CONTEXT_LINES;
    const gapEnd = to === b.length ? to : to - CONTEXT_LINES;
    for (let at = from; at < to; at++) {
      if (at === gapStart && gapEnd - gapStart > 1) {
        rows.push({ kind: "skipped", lines: gapEnd - gapStart });
        at = gapEnd - 1;
      } else {
        rows.push({ kind: "same", line: at + 1, text: b[at] ?? "" });
      }
    }
  };
  const changed = (
    kind: "removed" | "added",
    from: number,
    lines: string[],
    others: string[],
  ): void => {
    for (const [index, text] of lines.slice(0, BLOCK_ROWS_MAX).entries()) {
      rows.push({ kind, line: from + index + 1, text, counterpart: others[index] });
    }
    if (lines.length > BLOCK_ROWS_MAX) {
      rows.push({ kind: "omitted", lines: lines.length - BLOCK_ROWS_MAX });
    }
  };
  let [shown, omitted] = [0, 0];
  for (const { fromA, toA, fromB, toB } of blocksOf(a, b)) {
    const [removed, added] = [a.slice(fromA, toA), b.slice(fromB, toB)];
    if (rows.length >= ROWS_MAX) {
      omitted += removed.length + added.length;
    } else {
      unchanged(shown, fromB);
      changed("removed", fromA, removed, added);
      changed("added", fromB, added, removed);
      shown = toB;
    }
  }
  if (omitted > 0) {
    rows.push({ kind: "omitted", lines: omitted });
  } else if (rows.length > 0) {
    unchanged(shown, b.length);
  }
  return rows;
}

/** Applies the changes of both sides to `base`. Returns `undefined` if they overlap. */
export function merge(base: string, ours: string, theirs: string): string | undefined {
  const lines = base.split("\n");
  const edits = [ours, theirs]
    .map((side) => side.split("\n"))
    .flatMap((side) =>
      blocksOf(lines, side).map(({ fromA, toA, fromB, toB }) => ({
        from: fromA,
        to: toA,
        insert: side.slice(fromB, toB),
      })),
    )
    .sort((left, right) => left.from - right.from);
  const parts: string[][] = [];
  let last = { from: -1, to: 0 };
  for (const edit of edits) {
    if (edit.from < last.to || edit.from === last.from) {
      return undefined;
    }
    parts.push(lines.slice(last.to, edit.from), edit.insert);
    last = edit;
  }
  return [...parts, lines.slice(last.to)].flat().join("\n");
}

// Shows the difference between two values. JSON is indented first, so its white space is ignored.

import { useMemo } from "preact/hooks";
import { changes, compacted } from "../json.js";
import { plainText } from "../notation.js";
import { bytes, several, visible } from "../text.js";
import type { DiffRow } from "./codemirror/index.js";
import { type Content, formatted, isSame } from "./layout.js";
import type { Library } from "./library.js";

const LINE_CHARS_MAX = 600;
const LEAD_CHARS = 60;
const SIGNS = { same: "", removed: "−", added: "+" };

interface DiffProps {
  readonly library: Library;
  readonly label: string;
  readonly before: Content;
  readonly after: Content;
}

function compare({ library, before, after }: DiffProps): DiffRow[] {
  const textOf = (content: Content, raw: string): string =>
    typeof content === "string"
      ? (formatted(content) ?? compacted(content))
      : (plainText(content) ?? `(${raw}, ${bytes(content.length)})`);
  return isSame(before, after)
    ? []
    : library.diffLines(textOf(before, "old raw value"), textOf(after, "new raw value"));
}

export function Diff(props: DiffProps) {
  const { label, before, after } = props;
  const rows = useMemo(
    () => compare(props).map((row, index) => <Row key={index} row={row} />),
    [before, after],
  );
  if (rows.length === 0) {
    return (
      <p class="muted">
        {isSame(before, after)
          ? "The value is the same."
          : before.length + after.length === 0
            ? "The value is empty."
            : "Only white space differs."}
      </p>
    );
  }
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    <div class="document-diff" tabIndex={0} role="group" aria-label={label}>
      {rows}
    </div>
  );
}

/** Shortens a long line to the part where it starts to differ from `other`. */
function excerpt(text: string, other = ""): string {
  if (Math.max(text.length, other.length) <= LINE_CHARS_MAX) {
    return text;
  }
  let same = 0;
  while (same < text.length && text[same] === other[same]) {
    same++;
  }
  const start = Math.max(0, same - LEAD_CHARS);
  const rest = text.length - start - LINE_CHARS_MAX;
  const note = rest > 0 ? `… (${several(rest, "more character")} not shown)` : "";
  return (start > 0 ? "…" : "") + text.slice(start, start + LINE_CHARS_MAX) + note;
}

function visibleLine(text: string): string {
  return text.split("\t").map(visible).join("\t");
}

function Row({ row }: { row: DiffRow }) {
  if ("lines" in row) {
    return (
      <p class={`diff-${row.kind}`}>
        {row.kind === "skipped"
          ? several(row.lines, "unchanged line")
          : `${several(row.lines, "more changed line")} not shown`}
      </p>
    );
  }
  const { kind, line, text, counterpart } = row;
  const shown = visibleLine(excerpt(text, counterpart));
  return (
    <div class={`diff-${kind}`}>
      <span class="muted" aria-hidden="true">
        {line}
      </span>
      <span>{SIGNS[kind]}</span>
      <code>
        {counterpart === undefined
          ? shown
          : changes(shown, visibleLine(excerpt(counterpart, text))).map((part) =>
              part.changed ? <mark>{part.text}</mark> : part.text,
            )}
      </code>
    </div>
  );
}

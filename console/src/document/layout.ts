// Converts between a document's stored text and the text in the editor. Only white space differs.

import type { Entry } from "../api.js";
import { compacted, indented, withLineEnds } from "../json.js";

/** Indenting can make a deeply nested text 80 times longer, which would stall the page. */
const FORMATTED_CHARS_MAX = 6_000_000;

/** JSON text or raw bytes. */
export type Content = string | Uint8Array;

export function contentOf(entry: Entry | undefined): Content {
  return entry?.raw ?? entry?.text ?? "";
}

export function sizeOf(content: Content): number {
  return (typeof content === "string" ? new TextEncoder().encode(content) : content).length;
}

/** Indents valid JSON. Returns `undefined` if the result would be too long to display. */
export function formatted(text: string): string | undefined {
  const result = text.length > FORMATTED_CHARS_MAX ? text : indented(text);
  return result.length > FORMATTED_CHARS_MAX ? undefined : result;
}

export interface Layout {
  /** The text that the editor starts with. */
  readonly text: string;
  /** True if the document is stored on one line, and is indented only for editing. */
  readonly expanded: boolean;
  /** Gives valid JSON from the editor the stored layout. `restore(text)` is the stored text. */
  restore(edited: string): string;
}

/** Indents a document for editing if that is reversible, as it is for most serializers' output. */
export function layoutOf(stored: string): Layout {
  const body = stored.trimEnd();
  const space = ["", " "].find((space) => compacted(body, space) === body);
  const text = space === undefined ? undefined : formatted(body);
  if (text === undefined || text === body) {
    return {
      text: stored.replace(/\r\n?/g, "\n"),
      expanded: false,
      restore: (edited) => withLineEnds(stored, edited),
    };
  }
  return {
    text,
    expanded: true,
    restore: (edited) => compacted(edited, space) + stored.slice(body.length),
  };
}

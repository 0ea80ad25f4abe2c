// Converts between a document's stored text and the text in the editor. Only white space differs.

import type { Entry } from "../api.js";
import { compacted, indented, syntaxError, withLineEnds } from "../json.js";
import { plainText } from "../notation.js";

/** Indenting can make a deeply nested text 80 times longer, which would stall the page. */
const FORMATTED_CHARS_MAX = 6_000_000;

/** JSON text or raw bytes. */
export type Content = string | Uint8Array;

export function contentOf(entry: Entry | undefined): Content {
  return entry?.raw ?? entry?.text ?? "";
}

/** Classifies a value as the etcd API does: valid JSON is a document, and anything else is raw. */
export function etcdContent(data: Uint8Array): Content {
  const text = plainText(data);
  return text === undefined || syntaxError(text) ? data : text;
}

/** Returns JSON or plain text as it is stored, or `undefined` for a binary value. */
export function textOf(content: Content): string | undefined {
  return typeof content === "string" ? content : plainText(content);
}

export function isSame(a: Content, b: Content): boolean {
  return typeof a === "string" || typeof b === "string"
    ? a === b
    : a.length === b.length && a.every((byte, index) => byte === b[index]);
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
  /** Gives the editor's valid text the stored layout. `restore(text)` is the stored text. */
  restore(edited: string): string;
}

/** Indents a document for editing if that is reversible, as it is for most serializers' output. */
export function layoutOf(content: Content): Layout {
  const stored = textOf(content) ?? "";
  const body = stored.trimEnd();
  const spaces = typeof content === "string" ? ["", " "] : [];
  const space = spaces.find((space) => compacted(body, space) === body);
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

// Renders values: JSON with syntax highlighting, and raw bytes as a hex dump. A value is always
// rendered as text, never as markup.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { Entry } from "./api.js";
import { indented, tokens } from "./json.js";
import { bytes } from "./text.js";

/** Longer texts are not highlighted, because that would make the page slow. */
const COLOURED_MAX = 64 * 1024;
/** Longer texts are shown as they are stored. Their many lines would take seconds to lay out. */
const INDENTED_MAX = 256 * 1024;
const HEX_BYTES_MAX = 4096;
const HEX_LINE_BYTES = 16;

export function sizeOf({ text, raw }: Entry): number {
  return text === undefined ? (raw?.length ?? 0) : new TextEncoder().encode(text).length;
}

export function Content({ entry: { text, raw } }: { entry: Entry }) {
  const [exact, setExact] = useState((text ?? "").length > INDENTED_MAX);
  if (text === undefined) {
    return <Bytes data={raw ?? new Uint8Array()} />;
  }
  return (
    <>
      <label class="choice">
        <input
          type="checkbox"
          checked={exact}
          onChange={({ currentTarget }) => setExact(currentTarget.checked)}
        />
        Show original formatting
      </label>
      <Json text={exact ? text : indented(text)} label="Document" />
    </>
  );
}

/** A text that may be longer than its box. The keyboard can reach and scroll it. */
export function Scrolled({ label, children }: { label: string; children: ComponentChildren }) {
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    <pre class="value" tabIndex={0} role="group" aria-label={label}>
      {children}
    </pre>
  );
}

export function Json({ text, label }: { text: string; label: string }) {
  return (
    <Scrolled label={label}>
      {text.length > COLOURED_MAX
        ? text
        : [...tokens(text)].map(({ kind, text }) =>
            kind === "mark" || kind === "space" ? text : <span class={kind}>{text}</span>,
          )}
    </Scrolled>
  );
}

/** A hex dump of raw bytes: offset, hexadecimal values and printable characters. */
export function Bytes({ data }: { data: Uint8Array }) {
  const lines: string[] = [];
  for (let at = 0; at < Math.min(data.length, HEX_BYTES_MAX); at += HEX_LINE_BYTES) {
    const part = [...data.subarray(at, at + HEX_LINE_BYTES)];
    const numbers = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const characters = part
      .map((byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : "·"))
      .join("");
    lines.push(
      `${at.toString(16).padStart(6, "0")}  ${numbers.padEnd(3 * HEX_LINE_BYTES)} ${characters}`,
    );
  }
  return (
    <>
      <p>
        These are raw bytes, not JSON.{" "}
        {data.length > HEX_BYTES_MAX && `The first ${bytes(HEX_BYTES_MAX)} are shown.`}
      </p>
      <Scrolled label="Raw bytes">{lines.join("\n")}</Scrolled>
    </>
  );
}

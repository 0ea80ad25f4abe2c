// A paginated hex dump: offset, hexadecimal values and printable characters.

import { ChevronLeft, ChevronRight } from "lucide";
import { useState } from "preact/hooks";

import { count } from "../text.js";
import { Button } from "../ui/index.js";

const PAGE_BYTES = 4096;
const LINE_BYTES = 16;

export function hex(data: Uint8Array, separator = ""): string {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join(separator);
}

function dump(data: Uint8Array, start: number): string {
  const lines: string[] = [];
  for (let at = start; at < Math.min(data.length, start + PAGE_BYTES); at += LINE_BYTES) {
    const part = data.subarray(at, at + LINE_BYTES);
    const characters = String.fromCharCode(...part).replace(/[^ -~]/g, "·");
    lines.push(
      `${at.toString(16).padStart(6, "0")}  ${hex(part, " ").padEnd(3 * LINE_BYTES)} ${characters}`,
    );
  }
  return lines.join("\n");
}

export function HexView({ data }: { data: Uint8Array }) {
  const [wanted, setPage] = useState(1);
  const pages = Math.max(1, Math.ceil(data.length / PAGE_BYTES));
  const page = Math.min(wanted, pages);
  return (
    <div class="card document-code">
      <div class="row document-bar">
        <small>Raw bytes, not text. The console cannot edit them.</small>
        {pages > 1 && (
          <div class="row">
            <small>
              Page {count(page)} of {count(pages)}
            </small>
            <Button
              small
              icon={ChevronLeft}
              label="Previous page"
              disabled={page === 1}
              onClick={() => setPage(page - 1)}
            />
            <Button
              small
              icon={ChevronRight}
              label="Next page"
              disabled={page === pages}
              onClick={() => setPage(page + 1)}
            />
          </div>
        )}
      </div>
      {/* biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it. */}
      <pre key={page} class="document-hex" tabIndex={0} role="group" aria-label="Raw bytes">
        {dump(data, (page - 1) * PAGE_BYTES)}
      </pre>
    </div>
  );
}

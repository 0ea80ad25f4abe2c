// The start of a JSON text on one line, with syntax colours.

import { tokens } from "../json.js";
import { visible } from "../text.js";

const CHARACTERS_MAX = 160;

export function JsonText({ text }: { text: string }) {
  const parts = [];
  let left = CHARACTERS_MAX;
  for (const { kind, text: token } of tokens(text)) {
    const trimmed = token.trim();
    const shown = visible(trimmed.slice(0, left));
    parts.push(
      kind === "mark" || kind === "space" ? shown : <span class={`browse-${kind}`}>{shown}</span>,
    );
    left -= trimmed.length;
    if (left < 0) {
      parts.push("…");
      break;
    }
  }
  return <>{parts}</>;
}

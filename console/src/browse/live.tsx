// The status of live mode, and the latest changes, which may be on other pages or in subfolders.

import { passes } from "../api.js";
import { address } from "../route.js";
import { timestamp, visibleKey } from "../text.js";
import { Badge, type Tone } from "../ui/index.js";
import type { ReaderState } from "./reader.js";

function statusOf({ live, failure }: ReaderState): [Tone, string] {
  if (failure) {
    return passes(failure) ? ["warn", "Reconnecting"] : ["bad", "Stopped"];
  }
  if (live === "flooded") {
    return ["warn", "Many changes: sampling"];
  }
  return live === "off" ? ["neutral", "Connecting"] : ["good", "Following changes"];
}

export function LiveChanges({ state }: { state: ReaderState }) {
  const [tone, status] = statusOf(state);
  return (
    <section class="browse-live card" aria-label="Latest changes">
      <div role="status">
        <Badge dot tone={tone}>
          {status}
        </Badge>
      </div>
      <ol>
        {state.recent.length === 0 && (
          <li>Changes in this folder and its subfolders appear here.</li>
        )}
        {state.recent.map(({ kind, key, at }, index) => (
          <li key={index}>
            <span>{timestamp(at)}</span>
            {kind === "written" || kind === "unmatched" ? (
              <a class="truncate" href={address("document", { key })}>
                {visibleKey(key)}
              </a>
            ) : (
              <s class="truncate">{visibleKey(key)}</s>
            )}
            <span class={kind === "written" ? "good" : "bad"}>
              {kind === "unmatched" ? "no longer matches" : kind}
            </span>
          </li>
        ))}
      </ol>
    </section>
  );
}

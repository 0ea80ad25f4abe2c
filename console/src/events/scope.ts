// Translates the bounds of a range delete into an option of `kvstore backup restore`.

import { prefixEnd } from "../browse/keys.js";
import { etcdMode, keyText } from "../notation.js";
import { quoted, visible } from "../text.js";

/** The option that selects exactly the deleted range, or the reason why there is none. */
export type Scope = { readonly option: string } | { readonly obstacle: string };

type Details = Readonly<Record<string, string>>;

/** The node truncates a longer detail to this length, and appends "...". */
const DETAIL_BYTES_MAX = 512;

/** A delete that is running or was interrupted may have deleted more keys than it has counted. */
export function deletedNothing({ deleted, outcome }: Details): boolean {
  return deleted === "0" && (outcome === "complete" || outcome === "failed");
}

/** Returns the option for a prefix as a person types it. */
export function prefixOption(text: string): string {
  return `${etcdMode ? "--etcd-prefix" : "--prefix"}=${quoted(text)}`;
}

export function scopeOf({ prefix, start, end, all }: Details): Scope {
  // In etcd mode, the node adds the prefix or `all` that is equivalent to the bounds.
  const isRedundant =
    etcdMode &&
    (all === "true" ||
      (prefix && start === prefix && (end ?? "") === prefixEnd(prefix.replace(/\xff+$/, ""))));
  if ((start || end) && !isRedundant) {
    return {
      obstacle:
        "This delete had a start or end key, but a restore selects keys only by prefix. Restore a prefix that covers the range to another prefix with --to, and copy the keys that you need.",
    };
  }
  if (!prefix) {
    return all === "true"
      ? { option: "--all" }
      : { obstacle: "The event does not say which keys were deleted." };
  }
  if (prefix.endsWith("...") && new TextEncoder().encode(prefix).length >= DETAIL_BYTES_MAX) {
    return {
      obstacle:
        "The event has only the start of this long prefix. Pass the whole prefix to kvstore backup restore --at.",
    };
  }
  const text = keyText(prefix);
  if (visible(text) !== text) {
    return {
      obstacle:
        "The prefix contains invisible characters, which are not safe to paste into a terminal. Pass it to kvstore backup restore --at from a script.",
    };
  }
  return { option: prefixOption(text) };
}

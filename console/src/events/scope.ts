// Translates the bounds of a range delete into options of `kvstore backup restore`.

import { etcdMode, keyText } from "../notation.js";
import { quoted, visible } from "../text.js";

/** The options that select exactly the deleted range, or the reason why there is none. */
export type Scope = { readonly options: string[] } | { readonly obstacle: string };

type Details = Readonly<Record<string, string>>;

/** The node truncates a longer detail to this length, and appends "...". */
const DETAIL_BYTES_MAX = 512;

/** A delete that is running or was interrupted may have deleted more keys than it has counted. */
export function deletedNothing({ deleted, outcome }: Details): boolean {
  return deleted === "0" && (outcome === "complete" || outcome === "failed");
}

/** Returns the option `name` for a key as a person types it. */
function keyOption(name: string, text: string): string {
  return `--${etcdMode ? "etcd-" : ""}${name}=${quoted(text)}`;
}

/** Returns the option for a prefix as a person types it. */
export function prefixOption(text: string): string {
  return keyOption("prefix", text);
}

export function scopeOf({ prefix = "", start = "", end = "", all }: Details): Scope {
  const isTruncated = (key: string) =>
    key.endsWith("...") && new TextEncoder().encode(key).length >= DETAIL_BYTES_MAX;
  if ([prefix, start, end].some(isTruncated)) {
    return {
      obstacle:
        "The event has only the beginning of a long prefix or bound. Pass the whole key to kvstore backup restore.",
    };
  }

  // If keys were deleted, a bound outside the prefix has not limited the range. The CLI rejects it.
  const limits = (bound: string) => bound !== prefix && bound.startsWith(prefix);
  const bounds = Object.entries({ start, end }).filter(([, bound]) => limits(bound));
  const keys = [...Object.entries(prefix ? { prefix } : {}), ...bounds];
  const texts = keys.map(([name, key]) => [name, keyText(key)] as const);
  if (texts.some(([, text]) => visible(text) !== text)) {
    return {
      obstacle:
        "The prefix or a bound contains invisible characters, which are not safe to paste into a terminal. Pass it to kvstore backup restore from a script.",
    };
  }

  // In etcd mode, the node adds `all` if the bounds cover every key.
  if (all === "true" && (etcdMode || keys.length === 0)) {
    return { options: ["--all"] };
  }
  return keys.length > 0
    ? { options: texts.map(([name, text]) => keyOption(name, text)) }
    : { obstacle: "The event does not say which keys were deleted." };
}

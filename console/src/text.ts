// Formats numbers, times and names for display.

import { escapeUtf8, etcdMode, HIDDEN, keyText } from "./notation.js";

const COUNT = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

/** Formats a number, with two significant digits if it is below 10. */
export function count(value: number): string {
  return value < 10 ? SMALL.format(value) : COUNT.format(value);
}

/** Formats a count with its noun: "1 node", "3 nodes". */
export function several(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** Formats a list as "a, b and c", showing at most `max` names. */
export function listed(names: readonly string[], max = 5): string {
  const shown =
    names.length > max ? [...names.slice(0, max - 1), `${names.length - max + 1} more`] : names;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}

/** Formats a size as the CLI does: "512 B", "1.5 MiB". */
export function bytes(value: number | bigint): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let [amount, unit] = [Number(value), 0];
  while (amount >= 1024 && unit < units.length - 1) {
    amount /= 1024;
    unit++;
  }
  return `${amount.toFixed(unit === 0 ? 0 : 1)} ${units[unit]}`;
}

const UNITS = { d: 86_400, h: 3_600, m: 60, s: 1 } as const;
const UNIT_NAMES = { d: "day", h: "hour", m: "min", s: "s" } as const;

/** Formats a duration with its two largest units: "2 hours 5 min". */
export function span(seconds: number): string {
  const parts: string[] = [];
  let left = Math.round(seconds);
  for (const unit of ["d", "h", "m", "s"] as const) {
    const amount = Math.floor(left / UNITS[unit]);
    left -= amount * UNITS[unit];
    if (amount > 0) {
      const plural = amount > 1 && (unit === "d" || unit === "h") ? "s" : "";
      parts.push(`${amount} ${UNIT_NAMES[unit]}${plural}`);
    }
  }
  return parts.slice(0, 2).join(" ") || "0 s";
}

/** Formats a duration exactly: "2h 5m". */
export function shortSpan(total: number): string {
  let left = total;
  const parts = (["d", "h", "m", "s"] as const).map((unit) => {
    const amount = Math.floor(left / UNITS[unit]);
    left -= amount * UNITS[unit];
    return amount > 0 ? `${amount}${unit}` : "";
  });
  return parts.filter(Boolean).join(" ");
}

/** Formats a duration in the form that `seconds` and the CLI parse: "6h", "90m". */
export function spanArgument(total: number): string {
  const unit = (["d", "h", "m"] as const).find((unit) => total % UNITS[unit] === 0) ?? "s";
  return total === 0 ? "0" : `${total / UNITS[unit]}${unit}`;
}

/**
 * Parses "90s", "10m", "12h", "7d" or "0" as seconds, and returns `undefined` for any other text.
 * This is the CLI's grammar with a required unit. "6M" is invalid, because it could mean months.
 */
export function seconds(text: string): number | undefined {
  const [, digits, unit] = /^(\d+)([dhms])$/.exec(text.trim()) ?? [];
  if (unit === undefined) {
    return text.trim() === "0" ? 0 : undefined;
  }
  return Number(digits) * UNITS[unit as keyof typeof UNITS];
}

/** Spaces, except for a single one inside the text, which is the only kind that a reader can see. */
const HIDDEN_SPACE = /(?<!\S) | (?!\S)/g;

/** Characters that look like a space or like nothing. An emoji keeps its variation selector. */
const BLANK = /(?! |(?<=\p{Extended_Pictographic})\ufe0f)[\p{Zs}\p{DI}\u2800]/gu;

function escaped(character: string): string {
  return `\\u{${character.codePointAt(0)?.toString(16)}}`;
}

/** Escapes control and formatting characters. */
export function visible(text: string): string {
  return text.replace(HIDDEN, escaped);
}

/** Formats a native key. Unlike `visible`, it also escapes the blanks that would make two keys look the same. */
export function visibleKey(key: string): string {
  return visibleKeyText(keyText(key));
}

/** The blocks of the scripts that are written from right to left. */
export const RIGHT_TO_LEFT =
  /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]/u;

/** The text between the characters that commonly separate the parts of a key. */
const SEGMENT = /[^/:|.#_,;\\]+/g;

/** Wraps a right-to-left segment in FSI and PDI, because a browser would otherwise reverse the order of adjacent ones. */
function isolated(segment: string): string {
  return RIGHT_TO_LEFT.test(segment) ? `\u2068${segment}\u2069` : segment;
}

/** Like `visibleKey`, for a result of `keyText` that the caller has shortened. */
export function visibleKeyText(text: string): string {
  const spelled = etcdMode ? escapeUtf8 : escaped;
  return visible(text)
    .replace(BLANK, spelled)
    .replace(HIDDEN_SPACE, spelled)
    .replace(SEGMENT, isolated);
}

const PREVIEW_CHARACTERS = 200;

/** Returns the start of a value, on one line. */
export function preview(text: string): string {
  const start = visible(text.slice(0, PREVIEW_CHARACTERS).replace(/[\n\r\t]\s*/g, " "));
  return text.length > PREVIEW_CHARACTERS ? `${start}…` : start;
}

/** Quotes an argument for a shell, if it needs that. */
export function quoted(argument: string): string {
  return /^[\w./:@%+,=-]+$/.test(argument) && !argument.startsWith("-")
    ? argument
    : `'${argument.replaceAll("'", "'\\''")}'`;
}

/** Returns the CLI option that selects the keys with a prefix. */
export function prefixOption(prefix: string): string {
  return prefix ? `--prefix=${quoted(prefix)}` : "--all";
}

/** Formats a latency: "0.35 ms", "12 ms", "1.4 s". */
export function duration(seconds: number): string {
  return seconds < 1 ? `${count(1000 * seconds)} ms` : `${count(seconds)} s`;
}

/** Formats a time in RFC 3339 and UTC, as the CLI does: "2026-01-31T09:41:00Z". */
export function timestamp(time: number | bigint): string {
  return exactTimestamp(time).replace(/\.\d+Z$/, "Z");
}

/** Like `timestamp`, with the milliseconds that select a restore point: "2026-01-31T09:41:00.250Z". */
export function exactTimestamp(time: number | bigint): string {
  const date = new Date(Number(time));
  // A token's expiry can be beyond the range of `Date`, where `toISOString` throws.
  return Number.isNaN(date.getTime()) ? "–" : date.toISOString();
}

/** Shortens `timestamp` for the axis of a chart: "09:41Z" or "09:41:15Z". */
export function timeOfDay(time: number, withSeconds: boolean): string {
  return `${timestamp(time).slice(11, withSeconds ? 19 : 16)}Z`;
}

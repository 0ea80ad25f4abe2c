// The units of metrics: how to format a value and how to divide an axis.

import { bytes, count, duration } from "../text.js";

export type Unit = "rate" | "seconds" | "entries" | "bytes";

const EXACT = new Intl.NumberFormat("en", { maximumSignificantDigits: 4 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
/** The smallest range of an axis, so that an idle node's noise does not fill the chart. */
const RANGE_MIN = { rate: 1, seconds: 0.0002, entries: 10, bytes: 2048 };
const STEPS_MAX = 4;

/** Formats a value, or a dash for a gap. */
export function formatted(value: number | undefined, unit: Unit): string {
  if (value === undefined || !Number.isFinite(value)) {
    return "–";
  }
  if (unit === "bytes") {
    return bytes(Math.round(value));
  }
  return unit === "seconds" ? duration(value) : count(value);
}

function bytePower(value: number): number {
  return Math.min(Math.floor(Math.log2(value) / 10), BYTE_UNITS.length - 1);
}

/** Returns round axis ticks from 0 to at least `max`. */
export function ticks(max: number, unit: Unit): number[] {
  const top = Math.max(max, RANGE_MIN[unit]);
  const base = unit === "bytes" ? 1024 ** bytePower(top) : 1;
  const decade = base * 10 ** Math.floor(Math.log10(top / base / STEPS_MAX));
  const step = decade * ([1, 2, 5].find((factor) => factor * decade * STEPS_MAX >= top) ?? 10);
  return Array.from({ length: Math.ceil(top / step) + 1 }, (_, index) => index * step);
}

/** Labels the ticks of an axis, all in the same unit. */
export function tickLabels(values: readonly number[], unit: Unit): string[] {
  const top = values.at(-1) ?? 1;
  return values.map((value) => {
    if (value > 0 && unit === "seconds") {
      return top < 1 ? `${EXACT.format(1000 * value)} ms` : `${EXACT.format(value)} s`;
    }
    if (value > 0 && unit === "bytes") {
      const power = bytePower(values.at(-2) || top);
      return `${EXACT.format(value / 1024 ** power)} ${BYTE_UNITS[power]}`;
    }
    return COMPACT.format(value);
  });
}

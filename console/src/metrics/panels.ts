// Defines the charts, and selects their lines from a metrics history.

import { firstShown, type History, type Metric, seriesOf, sum, valuesOf } from "./series.js";
import type { Unit } from "./units.js";

/** The number of --series-N colour tokens. */
const COLOURS = 8;
const DASHES = [[], [6, 3], [2, 2], [7, 2, 2, 2]];
/** The number of nodes that a chart names if there are more nodes than colours. */
const NAMED_MAX = 5;

export interface Panel {
  readonly title: string;
  readonly unit: Unit;
  /** The labelled lines of a total. */
  readonly parts: Readonly<Record<string, Metric>>;
  /** The metric by which nodes are compared. */
  readonly metric: Metric;
  /** The text of a chart that has only gaps. */
  readonly empty: string;
  /** Draws `metric` for each node instead of `parts`. */
  readonly byNode?: boolean;
}

function panel(title: string, unit: Unit, label: string, metric: Metric, empty = "No data"): Panel {
  return { title, unit, metric, parts: { [label]: metric }, empty };
}

const REQUESTS: Panel = {
  ...panel("Requests per second", "rate", "Requests", "requests"),
  parts: { Reads: "reads", Writes: "writes" },
};
const P99 = panel("p99 latency", "seconds", "p99", "p99Seconds", "No requests");
const P50 = panel("p50 latency", "seconds", "p50", "p50Seconds", "No requests");
const LATENCY: Panel = { ...P99, title: "Latency", parts: { ...P50.parts, ...P99.parts } };
const OTHERS = [
  panel("Errors per second", "rate", "Errors", "errors"),
  panel("Replication lag (log entries)", "entries", "Largest lag", "lagEntries"),
  panel("Disk sync latency (p99)", "seconds", "Log sync", "syncP99Seconds", "No disk syncs"),
  panel("Process stalls", "seconds", "Longest stall", "stallSeconds"),
  panel("Memory", "bytes", "Resident", "memoryBytes"),
  panel("Data on disk", "bytes", "Used", "diskUsedBytes"),
  panel("Disk free", "bytes", "Free", "diskFreeBytes"),
];
export const TOTAL_PANELS = [REQUESTS, LATENCY, ...OTHERS];
export const COMPARED_PANELS = [REQUESTS, P99, P50, ...OTHERS].map(compared);
export const STANDALONE_OVERVIEW = [REQUESTS, LATENCY];
export const CLUSTER_OVERVIEW = [REQUESTS, { ...compared(P99), title: "p99 latency by node" }];

function compared(total: Panel): Panel {
  return { ...total, byNode: true };
}

export interface Stroke {
  /** The name of a CSS custom property. */
  readonly colour: string;
  readonly dash: number[];
}

export interface Line extends Stroke {
  readonly label: string;
  readonly values: readonly number[];
  /** A background line is grey and has no legend entry. */
  readonly background: boolean;
}

export function strokeAt(index: number): Stroke {
  return {
    colour: `--series-${(index % COLOURS) + 1}`,
    dash: DASHES[Math.floor(index / COLOURS) % DASHES.length] ?? [],
  };
}

/** Orders node ids naturally, so that n10 follows n9 and its joining changes no colours. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Returns all nodes in colour order. Silent nodes count, so that an outage changes no colours. */
export function membersOf({ nodes, silent }: History): string[] {
  return [...new Set([...nodes, ...silent].map(({ id }) => id))].sort(byName);
}

/** Returns the lines of all nodes in the history together. */
function totalLines(history: History, { parts }: Panel): Line[] {
  return Object.entries(parts).map(([label, metric], index) => ({
    ...strokeAt(index),
    label,
    values: valuesOf(history.cluster, metric).slice(firstShown(history)),
    background: false,
  }));
}

/** Returns a line per node. In a large cluster, all but the worst nodes are background lines. */
function nodeLines(history: History, { metric }: Panel): Line[] {
  const first = firstShown(history);
  const lines = membersOf(history).map((label, index) => ({
    ...strokeAt(index),
    label,
    values: valuesOf(seriesOf(history, label), metric).slice(first),
  }));
  const badness = (values: readonly number[]) =>
    metric === "diskFreeBytes" ? -Math.min(...values.filter(Number.isFinite)) : sum(values);
  const named = [...lines]
    .sort((left, right) => badness(right.values) - badness(left.values))
    .slice(0, lines.length > COLOURS ? NAMED_MAX : COLOURS);
  return lines.map((line) => ({ ...line, background: !named.includes(line) }));
}

export function linesOf(history: History, chart: Panel): Line[] {
  return chart.byNode ? nodeLines(history, chart) : totalLines(history, chart);
}

// Arithmetic on the time series of a metrics history. NaN marks a gap.

import type {
  GetMetricsHistoryResponse,
  MetricSeries,
} from "../../gen/kvstore/admin/v1/admin_pb.js";

export type History = GetMetricsHistoryResponse;
export type Metric = Exclude<keyof MetricSeries, `$${string}`> | "requests";

/** The period that "current" values cover. */
export const RECENT_SECONDS = 30;
/** Charts span at least this long, even if the history is shorter. */
const SPAN_MIN_MS = 60_000;

export function valuesOf(series: MetricSeries | undefined, metric: Metric): readonly number[] {
  if (series === undefined) {
    return [];
  }
  return metric === "requests"
    ? series.reads.map((reads, index) => reads + (series.writes[index] ?? 0))
    : series[metric];
}

export function seriesOf(history: History | undefined, node: string): MetricSeries | undefined {
  return history?.nodes.find(({ id }) => id === node)?.series;
}

/** Returns the points of the last RECENT_SECONDS. */
export function recent(
  { stepMs }: History,
  series: MetricSeries | undefined,
  metric: Metric,
): readonly number[] {
  return valuesOf(series, metric).slice(-Math.ceil((1000 * RECENT_SECONDS) / stepMs));
}

export function withoutGaps(values: readonly number[]): number[] {
  return values.filter(Number.isFinite);
}

export function sum(values: readonly number[]): number {
  return withoutGaps(values).reduce((total, value) => total + value, 0);
}

export function mean(values: readonly number[]): number {
  return sum(values) / withoutGaps(values).length;
}

/** Returns the upper median, or NaN if there are only gaps. */
export function median(values: readonly number[]): number {
  const sorted = withoutGaps(values).sort((left, right) => left - right);
  return sorted[sorted.length >> 1] ?? NaN;
}

/** Returns the last point, or the point before it because the last interval may still be empty. */
export function latest(values: readonly number[]): number {
  return withoutGaps(values.slice(-2)).at(-1) ?? NaN;
}

/** Returns the indexes of the points that have a gap on both sides, which a line would not show. */
export function isolated(values: readonly number[]): number[] {
  const has = (index: number) => Number.isFinite(values[index]);
  return [...values.keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}

/** Returns the start of each point in milliseconds. */
export function timesOf({ startMs, stepMs, points }: History): number[] {
  return Array.from({ length: points }, (_, index) => Number(startMs) + index * stepMs);
}

/** Returns the nodes whose history begins well after the cluster's, for example after a restart. */
export function lateStarters({ cluster, nodes, stepMs }: History): string[] {
  const start = (series: MetricSeries | undefined) =>
    valuesOf(series, "reads").findIndex(Number.isFinite) * stepMs;
  return nodes
    .filter(({ series }) => start(series) - start(cluster) > 1000 * RECENT_SECONDS)
    .map(({ id }) => id);
}

/** Returns the first point to draw, so that a short history is not squeezed against the edge. */
export function firstShown({ cluster, points, stepMs }: History): number {
  const lag = valuesOf(cluster, "lagEntries");
  const first = valuesOf(cluster, "reads").findIndex(
    (reads, index) => Number.isFinite(reads) || Number.isFinite(lag[index]),
  );
  return Math.max(0, Math.min(first, points - 1 - Math.ceil(SPAN_MIN_MS / stepMs)));
}

// Parses the node's metrics in the Prometheus text format.

/** The metrics that the page of a node shows. */
export const PATH = `actuator/prometheus?includedNames=${[
  "kvstore_operations_total",
  "kvstore_operation_duration_seconds",
  "kvstore_wal_fsync_duration_seconds",
].join()}`;

/** Maps each series, such as `name{op="get"}`, to its value. */
export type Sample = ReadonlyMap<string, number>;

export function sampleOf(text: string): Sample {
  const lines = text.split("\n").filter((line) => line !== "" && !line.startsWith("#"));
  return new Map(
    lines.map((line) => [
      line.slice(0, line.lastIndexOf(" ")),
      Number(line.slice(line.lastIndexOf(" ") + 1)),
    ]),
  );
}

/** Returns the increase of a counter, allowing for a reset after a restart. */
export function growth(series: string, now: Sample, before: Sample): number {
  const value = now.get(series) ?? 0;
  const start = before.get(series) ?? 0;
  return value < start ? value : value - start;
}

/**
 * Returns the p99 latency in seconds between two samples, as a histogram bucket bound, or
 * `undefined` if there were no events. `labels` has the form `op="get",`.
 */
export function slowest(
  name: string,
  labels: string,
  now: Sample,
  before: Sample,
): number | undefined {
  const start = `${name}_bucket{${labels}le="`;
  const buckets = [...now.keys()].filter((series) => series.startsWith(start));
  const grown = buckets.map((series) => growth(series, now, before));
  const all = Math.max(0, ...grown);
  const bound = buckets[grown.findIndex((events) => events >= 0.99 * all)];
  return all === 0 || bound === undefined
    ? undefined
    : Number(bound.slice(start.length, -2).replace("+Inf", "Infinity"));
}

// Finds slow nodes by comparing each node with the median of its peers, point by point.
//
// A node is an outlier only if it is several times worse, by a margin that matters, in most recent
// points. A single spike or a slowdown of the whole cluster therefore marks no node.

import type { MetricSeries, NodeHistory } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { type History, mean, median, recent, sum } from "../metrics/series.js";
import { count, duration } from "../text.js";

const METRICS = [
  "p99Seconds",
  "p50Seconds",
  "syncP99Seconds",
  "lagEntries",
  "stallSeconds",
] as const;
type Compared = (typeof METRICS)[number];

const RATIO_MIN = 3;
const POINTS_MIN = 3;
/** The percentiles of fewer requests say little about a node. */
const REQUESTS_MIN = 20;
/** A peer with this fraction of a node's write share has a similar workload. */
const SIMILAR_SHARE = 0.9;
/** The least difference from the peers that matters. */
const MARGINS = {
  p99Seconds: 0.05,
  p50Seconds: 0.01,
  syncP99Seconds: 0.025,
  lagEntries: 20,
  stallSeconds: 0.05,
};
const ROUND_TRIP_MARGIN_SECONDS = 0.1;
/** A healthy follower trails its leader by the writes in flight, so the lag margin grows with load. */
const IN_FLIGHT_SECONDS = 0.05;
const IN_FLIGHT_ENTRIES_MAX = 1000;

export interface Outlier {
  readonly node: string;
  readonly metric: Compared | "roundTrip";
  readonly value: number;
  /** The median value of the node's peers. */
  readonly peers: number;
}

/** Returns the share of writes among a node's requests, or NaN if it had too few requests. */
function writeShare(history: History, series: MetricSeries | undefined): number {
  const requests = sum(recent(history, series, "requests"));
  return (requests * history.stepMs) / 1000 < REQUESTS_MIN
    ? NaN
    : sum(recent(history, series, "writes")) / requests;
}

/**
 * Returns the nodes that are a fair baseline for `node`. Writes take longer than reads, so a
 * percentile that may be a write is compared only with percentiles that are writes too.
 */
function peersOf(history: History, node: NodeHistory, metric: Compared): NodeHistory[] {
  const others = history.nodes.filter((other) => other !== node);
  if (metric !== "p99Seconds" && metric !== "p50Seconds") {
    return others;
  }
  const [surelyRead, surelyWrite] = metric === "p99Seconds" ? [0.002, 0.05] : [0.35, 0.65];
  const own = writeShare(history, node.series);
  return others.filter(({ series }) => {
    const share = writeShare(history, series);
    const fair = own <= surelyRead || share >= Math.min(SIMILAR_SHARE * own, surelyWrite);
    return fair && !Number.isNaN(own + share);
  });
}

function marginOf(history: History, metric: Compared): number {
  if (metric !== "lagEntries") {
    return MARGINS[metric];
  }
  const inFlight = IN_FLIGHT_SECONDS * (mean(recent(history, history.cluster, "writes")) || 0);
  return Math.max(MARGINS.lagEntries, Math.min(inFlight, IN_FLIGHT_ENTRIES_MAX));
}

function standsOut(value: number, peers: number, margin: number): boolean {
  return value >= RATIO_MIN * peers && value - peers >= margin;
}

function compare(history: History, node: NodeHistory, metric: Compared): Outlier[] {
  const others = peersOf(history, node, metric).map(({ series }) =>
    recent(history, series, metric),
  );
  // Leaders also report the lag of a node that is down, which must not count after its restart.
  const started = recent(history, node.series, "reads").findIndex(Number.isFinite);
  const points = recent(history, node.series, metric)
    .map((value, index) => ({ value, peers: median(others.map((other) => other[index] ?? NaN)) }))
    .filter(({ value, peers }, index) => index >= started && Number.isFinite(value + peers));
  const margin = marginOf(history, metric);
  const worse = points.filter(({ value, peers }) => standsOut(value, peers, margin));
  if (worse.length < POINTS_MIN || 2 * worse.length <= points.length) {
    return [];
  }
  const value = median(points.map((point) => point.value));
  return [{ node: node.id, metric, value, peers: median(points.map(({ peers }) => peers)) }];
}

export function outliersOf(history: History): Outlier[] {
  return history.nodes.flatMap((node) =>
    METRICS.flatMap((metric) => compare(history, node, metric)),
  );
}

/** Compares each node's third-longest round trip, because a stalling node delays only some probes. */
export function slowResponders(samples: ReadonlyMap<string, readonly number[]>): Outlier[] {
  const nodes = [...samples].map(([node, times]) => ({
    node,
    value: times.toSorted((left, right) => right - left)[POINTS_MIN - 1] ?? NaN,
  }));
  return nodes.flatMap(({ node, value }): Outlier[] => {
    const peers = median(nodes.filter((other) => other.node !== node).map((other) => other.value));
    return standsOut(value, peers, ROUND_TRIP_MARGIN_SECONDS)
      ? [{ node, metric: "roundTrip", value, peers }]
      : [];
  });
}

const NAMES = {
  roundTrip: "Response time",
  p99Seconds: "p99 latency",
  p50Seconds: "p50 latency",
  syncP99Seconds: "Disk sync latency",
  stallSeconds: "Process stall time",
};

function describe({ metric, value, peers }: Outlier): string {
  return metric === "lagEntries"
    ? `Replication lag is ${count(value)} log entries, compared with ${count(peers)} on other nodes.`
    : `${NAMES[metric]} is ${duration(value)}, compared with ${duration(peers)} on other nodes.`;
}

/** Returns the description of each slow node's outliers, by node. */
export function evidenceOf(outliers: readonly Outlier[]): Map<string, string> {
  const of = (id: string) => outliers.filter(({ node }) => node === id).map(describe);
  return new Map(outliers.map(({ node }) => [node, of(node).join(" ")]));
}

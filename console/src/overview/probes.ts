// Measures how quickly each node responds, to find the cause of high latency on all nodes.
//
// A node behind a slow network link delays every request for the shards that it leads, whichever
// node received the request. Its own metrics need not stand out, but a round trip to the node does.

import { useMemo } from "preact/hooks";

import { admin } from "../api.js";
import { usePolled } from "../load.js";
import { type History, median, recent } from "../metrics/series.js";
import { FAN_OUT_TIMEOUT_MS } from "../observed.js";
import { type Outlier, slowResponders } from "./outliers.js";

/** Below this p99 latency of the cluster, no probes are sent. */
const P99_MIN_SECONDS = 0.05;
const ROUND_INTERVAL_MS = 500;
const PAUSE_MAX_MS = 600;
const SAMPLES_MAX = 12;

async function roundTrip(id: string, signal: AbortSignal): Promise<number> {
  const start = performance.now();
  // A timeout counts with its duration. Other failures are reported by the page's other polls.
  await admin.inspectNode({ id }, { signal, timeoutMs: FAN_OUT_TIMEOUT_MS }).catch(() => undefined);
  return (performance.now() - start) / 1000;
}

/** Returns the round-trip time from the serving node to `id`, without the browser's share. */
async function probe(id: string, signal: AbortSignal): Promise<number> {
  // A random pause keeps the probes from falling into step with a periodic stall.
  await new Promise((resolve) => setTimeout(resolve, Math.random() * PAUSE_MAX_MS));
  const [remote, local] = await Promise.all([roundTrip(id, signal), roundTrip("", signal)]);
  return Math.max(0, remote - local);
}

/** Probes the peers of the `serving` node one at a time, while the cluster's latency is high. */
export function useSlowResponders(
  history: History | undefined,
  serving: string | undefined,
): Outlier[] {
  const active =
    history !== undefined &&
    median(recent(history, history.cluster, "p99Seconds")) >= P99_MIN_SECONDS;
  const samples = useMemo(() => new Map<string, number[]>(), [active]);
  const round = async (signal: AbortSignal): Promise<Outlier[]> => {
    for (const { id } of active ? history.nodes : []) {
      if (id !== serving && !signal.aborted) {
        samples.set(id, [...(samples.get(id) ?? []), await probe(id, signal)].slice(-SAMPLES_MAX));
      }
    }
    return slowResponders(samples);
  };
  return usePolled(round, active ? ROUND_INTERVAL_MS : undefined, [active]).value ?? [];
}

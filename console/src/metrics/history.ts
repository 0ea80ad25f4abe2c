// Polls the metrics history of the cluster or of one node.

import { admin } from "../api.js";
import { type Loaded, usePolled } from "../load.js";
import { FAN_OUT_TIMEOUT_MS } from "../observed.js";
import type { History } from "./series.js";

/** Longer ranges cost the nodes more and change more slowly, so they are polled less often. */
export const RANGES = [
  { id: "5m", label: "5 min", seconds: 300, intervalMs: 4_000 },
  { id: "15m", label: "15 min", seconds: 900, intervalMs: 8_000 },
  { id: "1h", label: "1 hour", seconds: 3_600, intervalMs: 15_000 },
] as const;
const POINTS_MAX = 240;

export type TimeRange = (typeof RANGES)[number];

export function rangeOf(id: string): TimeRange {
  return RANGES.find((range) => range.id === id) ?? RANGES[0];
}

/** An empty `node` selects all nodes. */
export function useHistory(node: string, { seconds, intervalMs }: TimeRange): Loaded<History> {
  return usePolled(
    (signal) =>
      admin.getMetricsHistory(
        { node, windowSeconds: seconds, maxPoints: POINTS_MAX },
        { signal, timeoutMs: FAN_OUT_TIMEOUT_MS },
      ),
    intervalMs,
    [node, seconds],
  );
}

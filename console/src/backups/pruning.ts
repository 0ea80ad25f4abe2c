// Estimates what a change of the retention deletes. Contains no UI code.

import type { BackupSchedule, RestorableWindow } from "../../gen/kvstore/admin/v1/admin_pb.js";

const HOUR = 3_600;
const DAY = 24 * HOUR;

export type Retention = Partial<
  Pick<BackupSchedule, "keepLast" | "keepHourly" | "keepDaily" | "keepWeekly">
>;

/**
 * Returns the number of backups that no rule keeps, as the server's prune decides it. `times` are
 * Unix times in seconds, newest first, and at least one rule must be set.
 */
export function prunedBackups(rules: Retention, times: readonly number[]): number {
  const periods: [number | undefined, (time: number, at: number) => number][] = [
    [rules.keepLast, (_, at) => at],
    [rules.keepHourly, (time) => Math.floor(time / HOUR)],
    [rules.keepDaily, (time) => Math.floor(time / DAY)],
    // 1970 began on a Thursday, and weeks begin on Mondays.
    [rules.keepWeekly, (time) => Math.floor((time / DAY + 3) / 7)],
  ];

  const kept = periods.flatMap(([keep = 0, periodOf]) => {
    const ids = times.map(periodOf);
    return ids.flatMap((id, at) => (id === ids[at - 1] ? [] : at)).slice(0, keep);
  });
  return times.length - new Set(kept).size;
}

/** Assumes that the points of a window are evenly spaced. The server does not count gaps as retained time. */
export function prunedPoints(
  retentionSeconds: number,
  windows: readonly Pick<RestorableWindow, "firstMs" | "lastMs" | "points">[],
): number {
  let leftMs = 1000 * retentionSeconds;
  let pruned = 0;

  for (const { firstMs, lastMs, points } of windows.toReversed()) {
    const lengthMs = Math.max(Number(lastMs - firstMs), 1);
    pruned += Number(points) * (1 - Math.min(leftMs / lengthMs, 1));
    leftMs = Math.max(leftMs - lengthMs, 0);
  }
  return Math.round(pruned);
}

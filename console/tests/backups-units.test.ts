// Tests the estimates of what a retention deletes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { prunedBackups, prunedPoints } from "../src/backups/pruning.js";

test("a backup is pruned unless some rule keeps it", () => {
  // Every 12 hours, back from noon on a Monday.
  const times = Array.from({ length: 10 }, (_, at) => Date.UTC(2026, 5, 1, 12 - 12 * at) / 1000);
  assert.equal(prunedBackups({ keepLast: 3 }, times), 7);
  assert.equal(prunedBackups({ keepHourly: 24 }, times), 0);
  assert.equal(prunedBackups({ keepDaily: 30 }, times), 5);
  assert.equal(prunedBackups({ keepLast: 2, keepDaily: 2 }, times), 7);
  assert.equal(prunedBackups({ keepLast: 3, keepWeekly: 2 }, times), 7);
});

test("the retention of restore points is counted from the newest, without gaps", () => {
  const windows = [
    { firstMs: 0n, lastMs: 100_000n, points: 10n },
    { firstMs: 900_000n, lastMs: 1_000_000n, points: 100n },
  ];
  assert.deepEqual(
    [50, 150, 200].map((keep) => prunedPoints(keep, windows)),
    [60, 5, 0],
  );
});

// Applies a rollback plan one page at a time, so that it can report progress and be stopped.

import { KvError } from "../../../clients/typescript/src/browser.js";
import type { RollbackPlan } from "../../../clients/typescript/src/history-types.js";
import type { Outcome } from "../transfer/batches.js";

/** Stops at the first page that fails. Each page is atomic, so the counts are exact. */
export async function applyPages(
  plan: RollbackPlan,
  apply: (part: RollbackPlan) => Promise<number>,
  signal: AbortSignal,
  progress: (keys: number) => void,
): Promise<Outcome> {
  const outcome = { total: plan.pages.flat().length, applied: 0, skipped: 0, unknown: 0 };
  for (const page of plan.pages) {
    if (signal.aborted) {
      break;
    }

    try {
      outcome.applied += await apply({ ...plan, pages: [page] });
    } catch (thrown) {
      if (!(thrown instanceof KvError)) {
        throw thrown;
      }
      // The client's wrapper counts only the keys of this page.
      const failure = thrown.cause instanceof KvError ? thrown.cause : thrown;
      return { ...outcome, failure, unknown: failure.kind === "outcome-unknown" ? page.length : 0 };
    }
    progress(outcome.applied);
  }
  return outcome;
}

// Applies a list of changes as a sequence of transactions. Each batch is atomic and only one is in
// flight, so the counts are exact after a failure or a cancellation.

import { type Client, KvError } from "../../../clients/typescript/src/browser.js";
import type { Condition, Operation } from "../../../clients/typescript/src/txn.js";
import { TIMEOUT_MS } from "./limits.js";

const BATCH_KEYS = 500;
const BATCH_BYTES = 1 << 20;

export type TxnClient = Pick<Client, "txn">;

export interface Job<T> {
  readonly items: readonly T[];
  readonly size: (item: T) => number;
  /** An item whose condition fails is skipped. */
  readonly condition?: ((item: T) => Condition) | undefined;
  /** Without an operation, the job only evaluates the conditions. */
  readonly operation?: (item: T) => Operation;
}

/** The first `applied + skipped` items are finished, and the `unknown` items follow them. */
export interface Outcome {
  readonly total: number;
  readonly applied: number;
  readonly skipped: number;
  /** The size of the last batch, if that batch may or may not have been applied. */
  readonly unknown: number;
  readonly failure?: KvError;
}

function nextBatch<T>({ items, size }: Job<T>, start: number, keysMax: number): T[] {
  let bytes = 0;
  return items.slice(start, start + keysMax).filter((item, index) => {
    bytes += size(item);
    return index === 0 || bytes <= BATCH_BYTES;
  });
}

/** Returns the number of items applied, or `undefined` if the batch was cancelled unapplied. */
async function applyBatch<T>(client: TxnClient, job: Job<T>, batch: T[], signal: AbortSignal) {
  let pending = batch;
  while (!signal.aborted) {
    // The call does not get the signal, because an aborted write has an unknown outcome.
    const { succeeded, failedConditions } = await client.txn({
      when: job.condition && pending.map(job.condition),
      do: job.operation && pending.map(job.operation),
      timeoutMs: TIMEOUT_MS,
    });
    const failed = new Set(failedConditions);
    pending = pending.filter((_, index) => !failed.has(index));
    if (succeeded || pending.length === 0 || !job.operation) {
      return pending.length;
    }
  }
  return undefined;
}

/** Runs a job until it is complete, a batch fails or `signal` is aborted. */
export async function runJob<T>(
  client: TxnClient,
  job: Job<T>,
  signal: AbortSignal,
  progress: (finished: number) => void,
): Promise<Outcome> {
  const outcome = { total: job.items.length, applied: 0, skipped: 0, unknown: 0 };
  let keysMax = BATCH_KEYS;
  while (outcome.applied + outcome.skipped < outcome.total) {
    const batch = nextBatch(job, outcome.applied + outcome.skipped, keysMax);
    try {
      const applied = await applyBatch(client, job, batch, signal);
      if (applied === undefined) {
        break;
      }
      outcome.applied += applied;
      outcome.skipped += batch.length - applied;
      progress(outcome.applied + outcome.skipped);
    } catch (failure) {
      if (!(failure instanceof KvError)) {
        throw failure;
      }
      if (failure.reason !== "LIMIT_EXCEEDED" || batch.length === 1) {
        const unknown = failure.kind === "outcome-unknown" ? batch.length : 0;
        return { ...outcome, unknown, failure };
      }
      // The node's limits are below the defaults.
      keysMax = Math.ceil(batch.length / 2);
    }
  }
  return outcome;
}

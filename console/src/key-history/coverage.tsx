// Reads the history policies, and says whether they make a delete reversible.

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Loaded, usePolled } from "../load.js";
import { etcdMode } from "../notation.js";
import { span } from "../text.js";
import { covers, coversPart } from "./policy.js";

/** Long, because each list queries every shard for its size. */
const POLL_MS = 30_000;

export interface Catalog {
  readonly policies: readonly HistoryPolicy[];
}

export async function readCatalog(signal: AbortSignal): Promise<Catalog> {
  return etcdMode
    ? { policies: [] }
    : historyService.listHistoryPolicies({}, { signal, timeoutMs: TIMEOUT_MS });
}

/** The value stays undefined for a user who may not read any key. */
export function useCatalog(mayRead = true): Loaded<Catalog | undefined> {
  return usePolled(async (signal) => (mayRead ? readCatalog(signal) : undefined), POLL_MS, [
    mayRead,
  ]);
}

/** Returns the policy that covers this key, and every key that starts with it. */
export function policyOf(catalog: Catalog | undefined, key: string): HistoryPolicy | undefined {
  return catalog?.policies.find((policy) => covers(policy, key));
}

/** True if a policy covers some keys with this prefix. */
export function overlaps(catalog: Catalog | undefined, prefix: string): boolean {
  return catalog?.policies.some((policy) => coversPart(policy, prefix)) ?? false;
}

interface RecoveryProps {
  readonly catalog: Catalog | undefined;
  readonly name: string;
  readonly isPrefix?: boolean;
}

/** Says how the delete of a key or a prefix can be undone. */
export function Recovery({ catalog, name, isPrefix }: RecoveryProps) {
  const policy = policyOf(catalog, name);
  if (etcdMode) {
    return <>Deleted values stay readable at their revisions until those are compacted.</>;
  }
  if (policy?.ready) {
    return <>You can undo this on the History page for {span(policy.keepSeconds)}.</>;
  }
  if (policy) {
    return <strong>The history policy is not ready, so undoing this may need a backup.</strong>;
  }
  if (!catalog || (isPrefix && overlaps(catalog, name))) {
    return <strong>A key without a history policy can be restored only from a backup.</strong>;
  }
  return <strong>No history is kept here, so only a backup can undo this.</strong>;
}

// Reads the history policies, and says whether they make a delete reversible.

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { HISTORY_VERSION } from "../../../clients/typescript/src/version.js";
import { historyService, ifImplemented, kvService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Loaded, usePolled } from "../load.js";
import { etcdMode } from "../notation.js";
import { span } from "../text.js";
import { covers, coversPart } from "./policy.js";

/** Long, because each list queries every shard for its size. */
const POLL_MS = 30_000;

/** The cluster version that adds patterns, counts, prefix purges and consistent times. */
export const PREVIEWS_VERSION = 7;

export interface Catalog {
  /** False in etcd mode, and in an older cluster. */
  readonly supported: boolean;
  /** True from `PREVIEWS_VERSION`. */
  readonly previews: boolean;
  readonly policies: readonly HistoryPolicy[];
}

export async function readCatalog(signal: AbortSignal): Promise<Catalog> {
  const call = { signal, timeoutMs: TIMEOUT_MS };
  const version = etcdMode ? 0 : (await kvService.getRing({}, call)).clusterVersion;
  const list =
    version >= HISTORY_VERSION
      ? await ifImplemented(historyService.listHistoryPolicies({}, call))
      : undefined;
  return {
    supported: list !== undefined,
    previews: version >= PREVIEWS_VERSION,
    policies: list?.policies ?? [],
  };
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

// Shows that the cluster is in etcd mode, its revision, and where etcd clients connect.

import { etcdAdmin } from "../api.js";
import { usePolled } from "../load.js";
import { Notice } from "../ui/index.js";
import type { Cluster } from "../verdict.js";

const POLL_MS = 2_000;
const TIMEOUT_MS = 5_000;

/** Renders nothing for an ordinary cluster. */
export function EtcdMode({ cluster: { etcdUrls } }: { cluster: Cluster }) {
  if (etcdUrls === undefined) {
    return null;
  }
  return (
    <Notice tone="info">
      <p class="wrap">
        <strong>This cluster is in etcd mode.</strong> It keeps all keys in one shard, and keys
        expire only through leases.{" "}
        {etcdUrls.length > 0 && (
          <>
            etcd clients connect to <code>{etcdUrls.join(",")}</code>
          </>
        )}
      </p>
      <Revisions />
    </Notice>
  );
}

/** Renders nothing after a failure, because the overview already explains a lost quorum. */
function Revisions() {
  const { value, failure } = usePolled(
    (signal) => etcdAdmin.getKeyspace({ revisions: true }, { signal, timeoutMs: TIMEOUT_MS }),
    POLL_MS,
  );
  return value && !failure ? <p aria-live="off">{describeRevisions(value)}</p> : null;
}

export function describeRevisions(store: { revision: bigint; compactedRevision: bigint }): string {
  const { revision, compactedRevision } = store;
  const rest = compactedRevision > 1n ? `, and is compacted before ${compactedRevision}` : "";
  return `The store is at revision ${revision}${rest}.`;
}

// Shows that the cluster is in etcd mode, and where etcd clients connect.

import { Notice } from "../ui/index.js";
import type { Cluster } from "../verdict.js";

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
    </Notice>
  );
}

// Says which tenants a new policy would block, before the user enables it.

import type { BlockedTenant, PredictHistoryResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Preview, usePreview } from "../load.js";
import { bytes, listed, several, visibleKey } from "../text.js";
import { Failure, Loading, Notice } from "../ui/index.js";

type Selection = Parameters<typeof maintenance.predictHistory>[0];

export function useBlockedTenants(selection: Selection | false): Preview<PredictHistoryResponse> {
  return usePreview(selection, (selection, signal) =>
    maintenance.predictHistory(selection, { signal, timeoutMs: TIMEOUT_MS }),
  );
}

function describe({ prefix, predictedBytes, maxBytes }: BlockedTenant): string {
  const name = visibleKey(prefix) || "the whole store";
  return `${name} (about ${bytes(predictedBytes)} of ${bytes(maxBytes)})`;
}

export function BlockedTenants(preview: Preview<PredictHistoryResponse>) {
  const { value, failure, again, pending } = preview;
  if (pending) {
    return <Loading label="Checking the quotas" />;
  }
  if (failure) {
    return (
      <>
        <Notice tone="warn">The check failed, so the history may fill a tenant's quota.</Notice>
        <Failure error={failure} retry={again} />
      </>
    );
  }
  if (!value || (value.complete && value.count === 0n)) {
    return null;
  }

  return (
    <Notice tone="warn">
      <p class="wrap" role="status">
        The history counts towards quotas.{" "}
        {value.count > 0n && (
          <>
            <strong>
              This blocks writes that add data for {!value.complete && "at least "}
              {several(Number(value.count), "tenant")}:
            </strong>{" "}
            {listed(value.tenants.map(describe))}.
          </>
        )}
        {!value.complete && " There are too many tenants to check them all."}
      </p>
    </Notice>
  );
}

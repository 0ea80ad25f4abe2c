// Says whether a new limit blocks existing data, before the user sets it.

import type { Quota } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { usageService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Preview, usePreview } from "../load.js";
import { bytes, listed, several, visibleKey } from "../text.js";
import { Failure, Loading, Notice } from "../ui/index.js";
import { type Impact, impactOf, type Proposal, type Usage } from "./impact.js";

const PAGE_ITEMS = 10_000;

export function useImpact(proposal: Proposal | false, quotas: readonly Quota[]): Preview<Impact> {
  return usePreview(proposal, (proposal, signal) => {
    const call = { signal, timeoutMs: TIMEOUT_MS };
    return impactOf(proposal, quotas, {
      getUsage: (prefix, delimiter) =>
        usageService.getUsage(
          { prefix, delimiter, limit: proposal.delimiter ? PAGE_ITEMS : 1 },
          call,
        ),
      listTenants: (prefix, pageToken) =>
        usageService.listTenants({ prefix, pageToken, limit: PAGE_ITEMS }, call),
    });
  });
}

function describe({ prefix, keys, bytes: size, estimated }: Usage): string {
  const amounts = `${estimated ? "about " : ""}${several(Number(keys), "key")}, ${bytes(size)}`;
  return `${visibleKey(prefix) || "the whole store"} (${amounts})`;
}

interface ImpactProps extends Preview<Impact> {
  readonly limitsSize: boolean;
}

export function ImpactNotice({ value, failure, again, pending, limitsSize }: ImpactProps) {
  if (pending) {
    return <Loading label="Checking the existing data" />;
  }
  if (failure) {
    return (
      <>
        <Notice tone="warn">The check failed, so these limits may block writes at once.</Notice>
        <Failure error={failure} retry={again} />
      </>
    );
  }
  if (!value) {
    return null;
  }

  const { blocked, complete, exact } = value;
  return (
    <Notice tone={blocked.length > 0 || !complete ? "warn" : "info"}>
      <p class="wrap" role="status">
        {blocked.length > 0 ? (
          <>
            <strong>
              This blocks writes that add data for {!complete && "at least "}
              {several(blocked.length, "tenant")}:
            </strong>{" "}
            {listed(blocked.map(describe))}. Nothing is deleted.
          </>
        ) : (
          "No tenant was found at or above these limits."
        )}
        {!complete && " There are too many tenants to check them all."}
        {limitsSize && !exact && " The check omits indexes and history, which also count."}
      </p>
    </Notice>
  );
}

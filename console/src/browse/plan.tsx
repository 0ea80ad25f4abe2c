// Shows whether the server used an index for a query, how much it read, and its advice.

import { IndexAdvice } from "../indexes/needed.js";
import { count, listed, several, visible } from "../text.js";
import { Badge } from "../ui/index.js";
import type { Plan } from "./listing.js";

interface PlanProps {
  readonly plan: Plan;
  readonly admin: boolean;
  /** Runs the query again, after the advised index is built. */
  retry(): void;
}

export function PlanSummary({ plan, admin, retry }: PlanProps) {
  const { indexes, scanned, reason, advice, examined, entries, skipped } = plan;
  return (
    <>
      <p class="browse-plan row">
        {indexes.length > 0 && <Badge tone="good">Used index {listed(indexes)}</Badge>}
        {scanned && <Badge>{indexes.length > 0 ? "Some shards scanned" : "No index used"}</Badge>}
        <span>
          Examined {several(examined, "document")}
          {entries > 0 && ` and ${count(entries)} index ${entries === 1 ? "entry" : "entries"}`}
          {skipped > 0 && `, skipped ${several(skipped, "dead row")}`}
          {scanned && reason && `: ${visible(reason)}`}
        </span>
      </p>
      {advice && <IndexAdvice key={advice} command={advice} admin={admin} retry={retry} />}
    </>
  );
}

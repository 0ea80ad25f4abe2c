// Shows whether the server used an index for the table's page, and how much it read.

import { count, listed, several, visible } from "../text.js";
import { Badge } from "../ui/index.js";
import type { Plan } from "./listing.js";

export function PlanSummary({ plan }: { plan: Plan }) {
  const { indexes, scanned, reason, examined, entries, skipped } = plan;
  return (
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
  );
}

// Shows whether the server used an index for the table's page.

import { listed, several, visible } from "../text.js";
import { Badge } from "../ui/index.js";
import type { Plan } from "./listing.js";

export function PlanSummary({ plan: { indexes, scanned, reason, examined } }: { plan: Plan }) {
  return (
    <p class="browse-plan row">
      {indexes.length > 0 && <Badge tone="good">Used index {listed(indexes)}</Badge>}
      {scanned && <Badge>{indexes.length > 0 ? "Some shards scanned" : "No index used"}</Badge>}
      <span>
        Examined {several(examined, "document")}
        {scanned && reason && `: ${visible(reason)}`}
      </span>
    </p>
  );
}

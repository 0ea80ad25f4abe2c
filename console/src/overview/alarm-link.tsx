// Links an alarm to the page that shows its cause.

import type { Alarm } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { address } from "../route.js";
import type { Session } from "../session.js";
import { mayOpen } from "../shell/pages.js";

/** The alarms that are not about a single node. */
const PAGES = [
  ["quotas", "Open the quotas", /^quota_/],
  ["backups", "Open the backups", /^(backup|restore_point)_/],
  ["leases", "Open the leases", /^many_leases$/],
  ["indexes", "Open the indexes", /^index_/],
  ["shards", "Open the shards", /^(no_leader|at_risk|inconsistent|shard_skew|\w+_stalled)$/],
  ["cluster", "Open the cluster map", /^(bad_link|mixed_versions|clocks_apart|degraded)$/],
] as const;

/** Any other alarm, or one whose page the user may not open, links to its first node. */
export function AlarmLink({ alarm, session }: { alarm: Alarm; session: Session }) {
  const [page, label] =
    PAGES.find(([page, , names]) => names.test(alarm.name) && mayOpen(page, session)) ?? [];
  if (page) {
    return <a href={address(page)}>{label}</a>;
  }

  const [node] = alarm.nodes;
  return node ? <a href={address("node", { id: node })}>Inspect {node}</a> : null;
}

// Identifies the events that remove or overwrite data, and lists them however old they are.

import type { ClusterEvent, ListEventsResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { deletedNothing } from "./scope.js";

export const RECENT_MAX = 200;
/** The API's maximum. The cluster keeps several hundred events of each kind. */
const KIND_MAX = 1_000;

const RULES = new Map<string, (details: ClusterEvent["details"]) => boolean>([
  ["range_delete", (details) => !deletedNothing(details)],
  [
    "restore",
    ({ step, outcome, written, deleted }) =>
      step
        ? step === "users" || step === "aborted"
        : outcome !== "complete" || written !== "0" || deleted !== "0",
  ],
  ["index", ({ change }) => change === "dropped"],
  ["history", ({ change }) => change === "disabled" || change === "purged"],
  ["membership", ({ change = "" }) => ["left", "lost", "renewed"].includes(change)],
]);

export function isDestructive({ kind, details }: Pick<ClusterEvent, "kind" | "details">): boolean {
  return RULES.get(kind)?.(details) ?? false;
}

/** Returns the recent events of `kind`, or of all kinds if it is empty, and older destructive events. */
export async function listEvents(
  list: (request: { limit: number; kinds: string[] }) => Promise<ListEventsResponse>,
  kind: string,
): Promise<ListEventsResponse> {
  const recent = await list({ limit: RECENT_MAX, kinds: kind ? [kind] : [] });
  if (!recent.truncated) {
    return recent;
  }

  // Each kind has its own request, so that a flood of one kind cannot use up another's limit.
  const kinds = [...RULES.keys()].filter((id) => !kind || id === kind);
  const requests = kinds.map((id) => list({ limit: KIND_MAX, kinds: [id] }));
  const lists = await Promise.all(requests);
  const destructive = lists.flatMap(({ events }) => events.filter(isDestructive));
  const routine = recent.events.filter((event) => !isDestructive(event));
  const events = [...destructive, ...routine].sort((left, right) =>
    Number(right.timeMs - left.timeMs),
  );

  const warnings = [recent, ...lists].map(({ warning }) => warning);
  if (lists.some(({ truncated }) => truncated)) {
    warnings.push(`only the newest ${KIND_MAX} events of each kind were searched`);
  }
  return { ...recent, events, warning: warnings.find(Boolean) ?? "" };
}

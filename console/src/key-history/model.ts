// Interprets history policies and versions. Contains no UI code.

import {
  HistoryOperation,
  type KeyVersion,
  type ListVersionsResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { scopesOf } from "../browse/keys.js";
import type { Content } from "../document/layout.js";
import { quoted, seconds, span } from "../text.js";

export const RECENT_MAX = 200;
/** The number of pages that one search reads, in addition to the first page of each scope. */
const EXTRA_PAGES_MAX = 50;

const OPERATIONS = new Map([
  [HistoryOperation.EXISTING, "Existing value"],
  [HistoryOperation.PUT, "Put"],
  [HistoryOperation.PATCH, "Patch"],
  [HistoryOperation.ADD, "Add"],
  [HistoryOperation.DELETE, "Delete"],
  [HistoryOperation.EXPIRE, "Expiry"],
  [HistoryOperation.LEASE_END, "Lease end"],
  [HistoryOperation.ROLLBACK, "Rollback"],
]);

export function operationOf({ operation, deleted, restoredVersion }: KeyVersion): string {
  if (operation === HistoryOperation.ROLLBACK && deleted) {
    return "Rollback (delete)";
  }
  return restoredVersion
    ? `Rollback to ${restoredVersion}`
    : (OPERATIONS.get(operation) ?? "Change");
}

/** Returns an empty string for a removal. */
export function versionContent(version: KeyVersion | undefined): Content {
  return version?.content.value ?? "";
}

function lifetimeOf({ ttl, lease }: KeyVersion): string {
  return lease ? `lease ${lease}` : ttl ? `TTL of ${span(ttl)}` : "never";
}

/** Describes the TTL or lease of a change, which its diff does not show. Empty if there is none. */
export function expiryNote(before: KeyVersion | undefined, after: KeyVersion | undefined): string {
  const sides = [before, after].flatMap((side) => (side && !side.deleted ? side : []));
  const expires = sides.some(({ ttl, lease }) => ttl || lease);
  return expires ? `Expiry: ${[...new Set(sides.map(lifetimeOf))].join(" → ")}` : "";
}

/** Returns the CLI option that names the policy of a prefix. */
export function policyOption(prefix: string): string {
  return prefix ? `--prefix=${quoted(prefix)}` : "--all";
}

/** Returns the parts of `prefix` that have a policy and that the user may read, as disjoint prefixes. */
export function historyScopes(
  prefix: string,
  policies: readonly { prefix: string }[],
  readable: readonly string[],
): string[] {
  const covered = policies.map((policy) => policy.prefix);
  return scopesOf(prefix, covered).flatMap((scope) => scopesOf(scope, readable));
}

/** Returns the newest changes. The API lists them in key order, so every page has to be read. */
export async function newestChanges(
  scopes: readonly string[],
  list: (prefix: string, pageToken: string) => Promise<ListVersionsResponse>,
) {
  const found = { changes: [] as KeyVersion[], total: 0, complete: true };
  let extraPages = 0;

  for (const prefix of scopes) {
    let pageToken = "";
    do {
      const { versions, nextPageToken } = await list(prefix, pageToken);
      const changes = versions.filter(({ operation }) => operation !== HistoryOperation.EXISTING);
      found.total += changes.length;
      found.changes = [...found.changes, ...changes]
        .sort((left, right) => Number(right.timeMs - left.timeMs))
        .slice(0, RECENT_MAX);
      pageToken = nextPageToken;
    } while (pageToken && extraPages++ < EXTRA_PAGES_MAX);
    found.complete &&= !pageToken;
  }
  return found;
}

const RFC_3339 = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)$/;

/** Parses an RFC 3339 time, or an age such as "10m". Returns `undefined` if the text is invalid. */
export function parseTime(text: string, nowMs: number): number | undefined {
  // An age needs its unit, because a bare number could be a version or a year.
  const age = /\d\s*$/.test(text) ? undefined : seconds(text);
  if (age !== undefined) {
    return age * 1000 <= nowMs ? nowMs - age * 1000 : undefined;
  }

  const [time = "", day] = RFC_3339.exec(text.trim().toUpperCase().replace(" ", "T")) ?? [];
  const timeMs = Date.parse(time);
  // `Date` turns February 30 into a day in March.
  return day && timeMs >= 0 && new Date(day).toJSON()?.startsWith(day) ? timeMs : undefined;
}

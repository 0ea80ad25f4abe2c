// Interprets versions and times. Contains no UI code.

import {
  HistoryOperation,
  type KeyVersion,
  type ListVersionsResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import type { Content } from "../document/layout.js";
import { seconds, span } from "../text.js";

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

type Lifetime = Pick<KeyVersion, "ttl" | "lease">;

/** Returns the last TTL or lease of a version, which a Touch may have replaced. */
export function lifetimeOf({ ttl, lease, touchedTtl }: KeyVersion): Lifetime {
  return touchedTtl === undefined ? { ttl, lease } : { ttl: touchedTtl || undefined };
}

export function lifetimeText({ ttl, lease }: Lifetime): string {
  return lease ? `lease ${lease}` : ttl ? `TTL of ${span(ttl)}` : "never";
}

function transitionNote(sides: readonly Lifetime[]): string {
  const texts = sides.map(lifetimeText).filter((text, at, all) => text !== all[at - 1]);
  return sides.some(({ ttl, lease }) => ttl || lease) ? `Expiry: ${texts.join(" → ")}` : "";
}

/** Describes the TTL or lease of a change, which its diff does not show. Empty if there is none. */
export function expiryNote(before: KeyVersion | undefined, after: KeyVersion | undefined): string {
  const [old, stored] = [before, after].map((side) => (side && !side.deleted ? side : undefined));
  const note = transitionNote([old && lifetimeOf(old), stored].flatMap((side) => side ?? []));
  if (stored?.touchedTtl === undefined) {
    return note;
  }
  return `${note || "Expiry: never"}; a touch changed it to ${lifetimeText(lifetimeOf(stored))}`;
}

/** Like `expiryNote`, for a step of a plan. The step's `ttl` replaces that of the target version. */
export function stepNote(
  current: KeyVersion | undefined,
  target: KeyVersion | undefined,
  ttl: number | undefined,
): string {
  const restored = target && (ttl === undefined ? lifetimeOf(target) : { ttl });
  return transitionNote([current && lifetimeOf(current), restored].flatMap((side) => side ?? []));
}

/**
 * Returns the version that undoes a change: 0 if the change created the key, and `undefined` if the
 * history does not have the earlier value.
 */
export function versionBefore({
  previousVersion,
  truncated,
  deleted,
}: KeyVersion): bigint | undefined {
  return previousVersion || (truncated || deleted ? undefined : 0n);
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
  const age = seconds(text);
  if (age !== undefined) {
    return age * 1000 <= nowMs ? nowMs - age * 1000 : undefined;
  }

  const [time = "", day] = RFC_3339.exec(text.trim().toUpperCase().replace(" ", "T")) ?? [];
  const timeMs = Date.parse(time);
  // `Date` turns February 30 into a day in March.
  return day && timeMs >= 0 && new Date(day).toJSON()?.startsWith(day) ? timeMs : undefined;
}

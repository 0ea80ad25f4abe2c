// Reads one page of the table, and applies changes to it.
//
// Pages are addressed by key instead of by page token, so that a URL stays valid and the previous
// page is a reverse read. One page may take many requests, because a response can be empty.

import type {
  FieldTest,
  Item,
  MembershipTest,
  QueryPlan,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { compareKeys, folderOf } from "./keys.js";
import type { Source } from "./source.js";

export const PAGE_ROWS = 100;
/** A page of large documents ends early. */
export const PAGE_CHARACTERS = 4 << 20;

export interface Query {
  readonly prefix: string;
  /** The readable parts of `prefix`, in key order. */
  readonly scopes: readonly string[];
  /** Empty if subfolders are included. */
  readonly delimiter: string;
  /** Text that a key must contain after `prefix`. */
  readonly contains: string;
  readonly filter: FieldTest[];
  readonly membership: MembershipTest[];
  /** JSON Pointers, with a leading `-` if descending. Empty for key order. */
  readonly sort: string[];
  /** JSON Pointers. */
  readonly ignoreCase: string[];
  readonly asTime: string[];
  /** Empty if the server chooses the index. */
  readonly index: string;
  /** The exclusive key at which the page starts, or a sorted page's token. Empty for the first page. */
  readonly cursor: string;
  readonly reverse: boolean;
}

/** How the server read a page, summed over its requests. */
export interface Plan {
  readonly indexes: readonly string[];
  /** True if any shard used no index, for this `reason`. */
  readonly scanned: boolean;
  readonly reason: string;
  /** The command that creates an index for the query. Empty if none would help. */
  readonly advice: string;
  readonly examined: number;
  readonly entries: number;
  readonly skipped: number;
}

export function withPlan(sum: Plan | undefined, plan: QueryPlan | undefined): Plan | undefined {
  if (plan === undefined) {
    return sum;
  }
  return {
    indexes: [...new Set([...(sum?.indexes ?? []), ...plan.indexes])],
    scanned: sum?.scanned || plan.shardsScanned > 0,
    reason: sum?.reason || plan.scanReason,
    advice: sum?.advice || plan.advice,
    examined: (sum?.examined ?? 0) + Number(plan.rowsExamined),
    entries: (sum?.entries ?? 0) + Number(plan.entriesExamined),
    skipped: (sum?.skipped ?? 0) + Number(plan.rowsSkipped),
  };
}

export function isFiltered({ filter, membership }: Query): boolean {
  return filter.length + membership.length > 0;
}

export interface Listing {
  /** In the direction of the read. */
  readonly items: readonly Item[];
  /** True if another page follows in that direction. */
  readonly more: boolean;
  /** Where the read continues. `undefined` once the page is complete. */
  readonly resume: { readonly scope: number; readonly token: string } | undefined;
  readonly requests: number;
  /** The number of keys and folders received. */
  readonly received: number;
  readonly hasFolders: boolean;
  /** The token of the next page, if the query is sorted. */
  readonly nextToken?: string;
  readonly plan?: Plan | undefined;
}

export const UNREAD: Listing = {
  items: [],
  more: false,
  resume: { scope: 0, token: "" },
  requests: 0,
  received: 0,
  hasFolders: false,
};

function order({ reverse }: Query, left: string, right: string): number {
  return reverse ? compareKeys(right, left) : compareKeys(left, right);
}

function followsCursor(query: Query, key: string): boolean {
  return query.cursor === "" || order(query, key, query.cursor) > 0;
}

export function matchesSearch({ prefix, contains }: Query, key: string): boolean {
  return key.includes(contains, prefix.length);
}

function selects(query: Query, key: string): boolean {
  return (
    followsCursor(query, key) &&
    matchesSearch(query, key) &&
    !folderOf(key, query.prefix, query.delimiter)
  );
}

/** Cuts the listing to the size of a page. */
function trimmed(listing: Listing): Listing {
  let size = 0;
  const end = listing.items.findIndex(({ content }, index) => {
    const full = index === PAGE_ROWS || size >= PAGE_CHARACTERS;
    size += content.value?.length ?? 0;
    return full;
  });
  return end < 0
    ? listing
    : { ...listing, items: listing.items.slice(0, end), more: true, resume: undefined };
}

/** Extends an incomplete listing in key order by one request. */
export async function advance(
  source: Pick<Source, "range" | "values">,
  query: Query,
  listing: Listing,
  signal: AbortSignal,
): Promise<Listing> {
  const { cursor, reverse, delimiter, filter, membership, ignoreCase, asTime, index } = query;
  const scopes = query.scopes
    .filter((scope) => followsCursor(query, scope) || (!reverse && cursor.startsWith(scope)))
    .sort((left, right) => order(query, left, right));
  const { resume } = listing;
  const prefix = resume && scopes[resume.scope];
  if (resume === undefined || prefix === undefined) {
    return { ...listing, resume: undefined };
  }
  // If most keys will be discarded, read many keys at once and fetch the values separately.
  const keysOnly = query.contains !== "" || (delimiter !== "" && listing.requests > 0);
  const response = await source.range(
    {
      prefix,
      delimiter,
      filter,
      membership,
      ignoreCase,
      asTime,
      index,
      explain: isFiltered(query) || index !== "",
      reverse,
      keysOnly,
      startKey: reverse ? "" : cursor,
      endKey: reverse ? cursor : "",
      pageToken: resume.token,
      // One extra key repeats the cursor, and one reveals whether there is another page.
      limit: keysOnly ? 5_000 : PAGE_ROWS + 2,
    },
    signal,
  );
  const token = response.nextPageToken;
  const scope = resume.scope + (token ? 0 : 1);
  const matches = response.items.filter(({ key }) => selects(query, key));
  let next = trimmed({
    items: keysOnly ? listing.items : [...listing.items, ...matches],
    more: false,
    resume: scope < scopes.length ? { scope, token } : undefined,
    requests: listing.requests + 1,
    received: listing.received + response.items.length + response.prefixes.length,
    hasFolders: listing.hasFolders || response.prefixes.length > 0,
    plan: withPlan(listing.plan, response.plan),
  });
  for await (const items of source.values(keysOnly ? matches.map(({ key }) => key) : [], signal)) {
    next = trimmed({ ...next, items: [...next.items, ...items] });
    if (next.more) {
      break;
    }
  }
  return next;
}

export interface Change {
  readonly kind: "written" | "deleted" | "expired" | "unmatched";
  readonly item: Item;
}

/** Applies the changes within the page's key range. They may be older than the listing. */
export function applyChanges(query: Query, listing: Listing, changes: readonly Change[]): Listing {
  const items = new Map(listing.items.map((item) => [item.key, item]));
  const last = listing.items.at(-1)?.key;
  const unbounded = !listing.more && listing.resume === undefined;
  for (const { kind, item } of changes) {
    const inRange = unbounded || (last !== undefined && order(query, item.key, last) <= 0);
    if (
      inRange &&
      selects(query, item.key) &&
      item.version >= (items.get(item.key)?.version ?? 0n)
    ) {
      if (kind === "written") {
        items.set(item.key, item);
      } else {
        items.delete(item.key);
      }
    }
  }
  const sorted = [...items.values()].sort((left, right) => order(query, left.key, right.key));
  const hasFolders =
    listing.hasFolders ||
    changes.some(({ item }) => folderOf(item.key, query.prefix, query.delimiter));
  return trimmed({ ...listing, items: sorted, hasFolders });
}

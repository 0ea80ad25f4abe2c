// Reads one page of the table in the order of its sort fields.
//
// A key does not identify a position in that order, so these pages are addressed by page token. A
// page must therefore end exactly where a response ends.

import type { Item } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import {
  type Listing,
  matchesSearch,
  PAGE_CHARACTERS,
  PAGE_ROWS,
  type Query,
  withPlan,
} from "./listing.js";
import type { Source } from "./source.js";

/** The number of documents per request of a "contains" search, which discards most of them. */
const SEARCH_LIMIT = 1_000;

/** Extends an incomplete listing of an ordered query by one response. */
export async function advanceSorted(
  source: Pick<Source, "range">,
  query: Query,
  listing: Listing,
  signal: AbortSignal,
): Promise<Listing> {
  const [prefix] = query.scopes;
  if (listing.resume === undefined || prefix === undefined) {
    return { ...listing, resume: undefined };
  }

  const { filter, membership, sort, ignoreCase, asTime, index } = query;
  const pageToken = listing.resume.token || query.cursor;
  const selection = { prefix, filter, membership, sort, ignoreCase, asTime, index };
  const request = { ...selection, pageToken, explain: true };
  const selected = ({ key }: Item): boolean => matchesSearch(query, key);
  const free = PAGE_ROWS - listing.items.length;
  let response = await source.range(
    { ...request, limit: query.contains ? SEARCH_LIMIT : free },
    signal,
  );

  // If a search finds too many keys, a shorter read yields the token at the end of the page.
  const excess = response.items.filter(selected)[free];
  if (excess) {
    response = await source.range({ ...request, limit: response.items.indexOf(excess) }, signal);
  }

  const items = [...listing.items, ...response.items.filter(selected)];
  const size = items.reduce((sum, { content }) => sum + (content.value?.length ?? 0), 0);
  const full = items.length >= PAGE_ROWS || size >= PAGE_CHARACTERS;
  const token = response.nextPageToken;
  return {
    items,
    more: full && token !== "",
    nextToken: token,
    resume: full || token === "" ? undefined : { scope: 0, token },
    requests: listing.requests + 1,
    received: listing.received + response.items.length,
    hasFolders: false,
    plan: withPlan(listing.plan, response.plan),
  };
}

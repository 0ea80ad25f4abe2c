// Counts the documents that match a search, across all pages of the table.

import { queryService } from "../api.js";
import { matchesSearch, type Query } from "./listing.js";
import { PagedRead, Queue } from "./paged.js";
import { type Source, TIMEOUT_MS } from "./source.js";

const KEYS_PER_REQUEST = 5_000;

/** Pauses after one request for each readable prefix, because a count may scan the whole store. */
export function countMatches(source: Source, query: Query): PagedRead<number> {
  const { scopes } = query;
  return new PagedRead<number>(new Queue(), scopes.length, async (last, signal) => {
    const [scope, pageToken]: [number, string] = last ? JSON.parse(last.token) : [0, ""];
    const page = await countPage(source, query, scopes[scope] ?? query.prefix, pageToken, signal);

    const nextScope = page.nextPageToken ? scope : scope + 1;
    const token = nextScope < scopes.length ? JSON.stringify([nextScope, page.nextPageToken]) : "";
    return { value: (last?.value ?? 0) + Number(page.count), token };
  });
}

async function countPage(
  source: Source,
  query: Query,
  prefix: string,
  pageToken: string,
  signal: AbortSignal,
): Promise<{ count: number | bigint; nextPageToken: string }> {
  const { filter, membership } = query;
  // A count has no sort, so the fields that are only sorted by do not apply.
  const tested = [...filter, ...membership].map(({ pointer }) => pointer);
  const ignoreCase = query.ignoreCase.filter((pointer) => tested.includes(pointer));
  const asTime = query.asTime.filter((pointer) => tested.includes(pointer));
  const request = { prefix, pageToken, filter, membership, ignoreCase, asTime };

  // The server cannot search within keys.
  if (query.contains) {
    const page = await source.range(
      { ...request, keysOnly: true, limit: KEYS_PER_REQUEST },
      signal,
    );
    return { ...page, count: page.items.filter(({ key }) => matchesSearch(query, key)).length };
  }

  return queryService.query({ ...request, countOnly: true }, { signal, timeoutMs: TIMEOUT_MS });
}

// The reads of the data browser, adapted to the cluster's version and limits.

import type {
  FieldTest,
  Item,
  MembershipTest,
  QueryPlan,
  RangeResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { errorOf, kvService, queryService } from "../api.js";
import { INDEXES_VERSION } from "../indexes/definition.js";
import { withFolders } from "./legacy.js";
import { PAGE_ROWS } from "./listing.js";

/** The cluster version that adds filters, delimiters and counts. */
const FILTERS_VERSION = 3;

export const TIMEOUT_MS = 15_000;
export const RETRY_MS = 1_000;

interface Request {
  prefix: string;
  limit: number;
  delimiter?: string;
  filter?: FieldTest[];
  startKey?: string;
  endKey?: string;
  reverse?: boolean;
  keysOnly?: boolean;
  pageToken?: string;
  membership?: MembershipTest[];
  orderBy?: string | undefined;
  /** Also returns the plan, if the cluster supports indexes. Cannot be combined with `delimiter`. */
  explain?: boolean;
}

type Page = Pick<RangeResponse, "items" | "prefixes" | "nextPageToken"> & {
  plan?: QueryPlan | undefined;
};

export interface Source {
  /** True if the cluster supports filters and counts. */
  readonly queries: boolean;
  /** True if the cluster supports sorting, membership tests and plans. */
  readonly indexes: boolean;
  range(request: Request, signal: AbortSignal): Promise<Page>;
  /** Reads the values of keys, in batches that fit a response. */
  values(keys: string[], signal: AbortSignal): AsyncIterable<Item[]>;
}

/** Returns a smaller batch size if the request exceeded a limit, and otherwise rethrows. */
function reduced(size: number, thrown: unknown): number {
  if (size <= 1 || errorOf(thrown).reason !== "LIMIT_EXCEEDED") {
    throw thrown;
  }
  return Math.ceil(size / 5);
}

/** Uses Query for everything that Range would ignore. */
async function readPage(request: Request, signal: AbortSignal): Promise<Page> {
  const { orderBy, membership = [], explain = false, ...shared } = request;
  const call = { signal, timeoutMs: TIMEOUT_MS };
  if (orderBy === undefined && membership.length === 0 && !explain) {
    return kvService.range(shared, call);
  }

  const query = { ...shared, membership, explain, ...(orderBy !== undefined && { orderBy }) };
  return { ...(await queryService.query(query, call)), prefixes: [] };
}

export function createSource(version: number): Source {
  const queries = version >= FILTERS_VERSION;
  const indexes = version >= INDEXES_VERSION;

  // An operator may have lowered `kvstore.limits.page-items`.
  let limitMax = Number.POSITIVE_INFINITY;
  const range: Source["range"] = async (request, signal) => {
    const explain = indexes && request.explain === true;
    for (let limit = Math.min(request.limit, limitMax); ; ) {
      try {
        const page = await readPage({ ...request, limit, explain }, signal);
        limitMax = limit < request.limit ? limit : limitMax;
        return page;
      } catch (thrown) {
        limit = reduced(limit, thrown);
      }
    }
  };
  return { queries, indexes, range: queries ? range : withFolders(range), values };
}

async function* values(keys: string[], signal: AbortSignal): AsyncGenerator<Item[]> {
  for (let at = 0, size = PAGE_ROWS + 1; at < keys.length; ) {
    try {
      const request = { keys: keys.slice(at, at + size) };
      yield (await kvService.batchGet(request, { signal, timeoutMs: TIMEOUT_MS })).items;
      at += size;
    } catch (thrown) {
      size = reduced(size, thrown);
    }
  }
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

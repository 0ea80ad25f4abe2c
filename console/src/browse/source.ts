// The reads of the data browser, adapted to the cluster's version and limits.

import type {
  FieldTest,
  Item,
  MembershipTest,
  QueryPlan,
  RangeResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { errorOf, KvError, kvService, queryService } from "../api.js";
import { INDEXES_VERSION, QUERY_OPTIONS_VERSION, TENANTS_VERSION } from "../indexes/definition.js";
import { withFolders } from "./legacy.js";
import { PAGE_ROWS } from "./listing.js";

/** The cluster version that adds filters, delimiters and counts. */
const FILTERS_VERSION = 3;
/** The `queryVersion` of a node that applies `sort`, `ignoreCase` and `index`. */
const QUERY_VERSION = 2;
/** The `queryVersion` of a node that also applies `asTime`. */
const TIME_QUERY_VERSION = 3;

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
  /** Cannot be combined with `reverse`. */
  sort?: string[];
  ignoreCase?: string[];
  asTime?: string[];
  index?: string;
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
  /** True if a query can sort by several fields, ignore case and name its index. */
  readonly options: boolean;
  /** True if the cluster supports times, `contains-any` and totals. */
  readonly tenants: boolean;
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

/** True if a query needs a source with `options`. */
export function usesOptions({ sort = [], ignoreCase = [], index = "" }: Partial<Request>): boolean {
  return sort.length > 1 || ignoreCase.length > 0 || index !== "";
}

function requiredQueryVersion(request: Request): number {
  if (request.asTime?.length) {
    return TIME_QUERY_VERSION;
  }
  return usesOptions(request) ? QUERY_VERSION : 0;
}

/** Uses Query for everything that Range would ignore. */
async function readPage(request: Request, signal: AbortSignal): Promise<Page> {
  const { sort = [], ...rest } = request;
  const call = { signal, timeoutMs: TIMEOUT_MS };
  const required = requiredQueryVersion(request);
  if (sort.length === 0 && !rest.membership?.length && !rest.explain && required === 0) {
    return kvService.range(rest, call);
  }

  // `orderBy` gives the same order for one field, and release 0.4.0 supports it too.
  const [first = ""] = sort;
  const order =
    sort.length === 1
      ? { orderBy: first.replace(/^-/, ""), reverse: first.startsWith("-") }
      : { sort };
  const response = await queryService.query({ ...rest, ...order }, call);

  if (response.queryVersion < required) {
    const message = "This node's release ignores the query's options. Upgrade it, or remove them.";
    throw new KvError("unsupported", "FAILED_PRECONDITION", "", message);
  }
  return { ...response, prefixes: [] };
}

export function createSource(version: number): Source {
  const queries = version >= FILTERS_VERSION;
  const indexes = version >= INDEXES_VERSION;
  const options = version >= QUERY_OPTIONS_VERSION;
  const tenants = version >= TENANTS_VERSION;

  // An operator may have lowered `kvstore.limits.page-items`.
  let limitMax = Number.POSITIVE_INFINITY;
  const range: Source["range"] = async (request, signal) => {
    const explain = indexes && request.explain === true;
    for (let limit = Math.min(request.limit, limitMax); ;) {
      try {
        const page = await readPage({ ...request, limit, explain }, signal);
        limitMax = limit < request.limit ? limit : limitMax;
        return page;
      } catch (thrown) {
        limit = reduced(limit, thrown);
      }
    }
  };
  return {
    queries,
    indexes,
    options,
    tenants,
    range: queries ? range : withFolders(range),
    values,
  };
}

async function* values(keys: string[], signal: AbortSignal): AsyncGenerator<Item[]> {
  for (let at = 0, size = PAGE_ROWS + 1; at < keys.length;) {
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

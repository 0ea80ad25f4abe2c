// The reads of the data browser, adapted to the cluster's limits.

import type {
  FieldTest,
  Item,
  MembershipTest,
  QueryPlan,
  RangeResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { errorOf, kvService, queryService } from "../api.js";
import { PAGE_ROWS } from "./listing.js";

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
  /** Also returns the plan. Cannot be combined with `delimiter`. */
  explain?: boolean;
}

type Page = Pick<RangeResponse, "items" | "prefixes" | "nextPageToken"> & {
  plan?: QueryPlan | undefined;
};

export interface Source {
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

/** Uses Query for everything that Range does not support. */
async function readPage(request: Request, signal: AbortSignal): Promise<Page> {
  const { membership, sort, ignoreCase, asTime, index, explain } = request;
  const call = { signal, timeoutMs: TIMEOUT_MS };
  const needsQuery =
    explain || index || [membership, sort, ignoreCase, asTime].some((list) => list?.length);
  return needsQuery
    ? { ...(await queryService.query(request, call)), prefixes: [] }
    : kvService.range(request, call);
}

export function createSource(): Source {
  // An operator may have lowered `kvstore.limits.page-items`.
  let limitMax = Number.POSITIVE_INFINITY;
  const range: Source["range"] = async (request, signal) => {
    for (let limit = Math.min(request.limit, limitMax); ;) {
      try {
        const page = await readPage({ ...request, limit }, signal);
        limitMax = limit < request.limit ? limit : limitMax;
        return page;
      } catch (thrown) {
        limit = reduced(limit, thrown);
      }
    }
  };
  return { range, values };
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

// The reads of the data browser, adapted to the cluster's version and limits.

import type {
  FieldTest,
  Item,
  RangeResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { errorOf, kvService } from "../api.js";
import { withFolders } from "./legacy.js";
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
}

export interface Source {
  /** True if the cluster supports filters and counts. */
  readonly queries: boolean;
  range(
    request: Request,
    signal: AbortSignal,
  ): Promise<Pick<RangeResponse, "items" | "prefixes" | "nextPageToken">>;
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

export function createSource(queries: boolean): Source {
  // An operator may have lowered `kvstore.limits.page-items`.
  let limitMax = Number.POSITIVE_INFINITY;
  const range: Source["range"] = async (request, signal) => {
    for (let limit = Math.min(request.limit, limitMax); ; ) {
      try {
        const page = await kvService.range(
          { ...request, limit },
          { signal, timeoutMs: TIMEOUT_MS },
        );
        limitMax = limit < request.limit ? limit : limitMax;
        return page;
      } catch (thrown) {
        limit = reduced(limit, thrown);
      }
    }
  };
  return { queries, range: queries ? range : withFolders(range), values };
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

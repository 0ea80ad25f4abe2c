// The request fields and routes that several calls share.

import { create } from "@bufbuild/protobuf";

import { Consistency as ConsistencyEnum, QueryRequestSchema, type QueryRequest } from "../gen/kvstore/v1/kv_pb.js";
import { commentOf, entryVersion, expectedVersion, idOf, text } from "./arguments.js";
import type { Route } from "./calls.js";
import type { DeleteOptions, ReadOptions, ScanOptions } from "./client-options.js";
import { invalid } from "./errors.js";
import { selectionOf, type DocumentQueryOptions } from "./queries.js";
import type { Slot } from "./sequences.js";

const CONSISTENCY = {
  linearizable: ConsistencyEnum.LINEARIZABLE,
  snapshot: ConsistencyEnum.SNAPSHOT,
  stale: ConsistencyEnum.STALE,
  lease: ConsistencyEnum.LEASE,
} as const;

export function queryRequest(options: DocumentQueryOptions): QueryRequest {
  return create(QueryRequestSchema, { ...bounds(options), ...freshness(options), ...selectionOf(options) });
}

export function writeRoute(key: string | undefined): Route {
  return { key, policy: "leader-unless-busy", mayHedge: true };
}

export function readRoute(key: string | undefined, { consistency }: ReadOptions): Route {
  // The leader holds the lease, and one node holds a snapshot's view for all pages.
  const pinned = consistency === "lease" || consistency === "snapshot";
  return { key: consistency === "stale" ? undefined : key, policy: pinned ? "leader" : "any-replica" };
}

/** Returns the first possible key of a non-empty range. */
export function lowerBound({ prefix = "", start = "" }: Omit<ScanOptions, "filter">): string {
  return start.startsWith(prefix) ? start : prefix;
}

/** Returns the fields common to single-key writes. They are built once per call, so that retries share the request id. */
export function writeFields(key: string, options: DeleteOptions, slot?: Slot): { ifVersion: bigint | undefined; requestId: string; comment: string | undefined } {
  const requestId = slot?.nextId() ?? idOf(options.requestId);
  const { comment } = commentOf(options);
  let ifVersion = "ifVersion" in options ? expectedVersion("ifVersion", options.ifVersion) : undefined;
  if ("ifUnchanged" in options) {
    if (ifVersion !== undefined) {
      throw invalid("INVALID_OPTION", "ifUnchanged and ifVersion are both set; omit one");
    }
    ifVersion = entryVersion("ifUnchanged", key, options.ifUnchanged);
  }

  return { ifVersion, requestId, comment };
}

export function freshness({ consistency }: ReadOptions): { consistency?: ConsistencyEnum } {
  if (consistency === undefined) {
    return {};
  }
  const known = CONSISTENCY[consistency];
  if (known === undefined) {
    throw invalid("INVALID_CONSISTENCY", `consistency is ${consistency}; allowed values are ${Object.keys(CONSISTENCY).join(", ")}`);
  }
  return { consistency: known };
}

export function bounds({ prefix, start = "", end = "", reverse, keysOnly }: Omit<ScanOptions, "filter">) {
  return {
    startKey: text(start, "start", "INVALID_KEY"),
    endKey: text(end, "end", "INVALID_KEY"),
    ...(prefix !== undefined && { prefix: text(prefix, "prefix", "INVALID_KEY") }),
    reverse: reverse === true,
    keysOnly: keysOnly === true,
  };
}

// The types and request fields for queries and index management, which QueryService provides.

import { create } from "@bufbuild/protobuf";

import {
  MembershipTestSchema,
  type Index,
  type MembershipTest as MembershipTestMessage,
  type QueryRequest,
  type QueryResponse,
} from "../gen/kvstore/v1/kv_pb.js";
import { only, pointerText, text, uint, valueText, type Members } from "./arguments.js";
import type { CallOptions } from "./calls.js";
import type { RangeOptions } from "./client-options.js";
import { fieldTestMessage, isMembershipOp, type MembershipOp } from "./documents.js";
import type { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import { operandText } from "./json.js";
import { checkOptions, SCHEMAS } from "./options.js";

/**
 * A test for membership in an array, for ranges, scans, counts and queries. With `contains`, the part is an array with an element that equals
 * the operand. With `oneOf`, the part equals an element of the operand. With `containsAny`,
 * the part is an array that shares an element with the operand. `text` is an already encoded operand.
 */
export type MembershipTest = { readonly pointer: string } & (
  | { readonly op: "contains"; readonly value: unknown }
  | { readonly op: "containsAny" | "oneOf"; readonly value: readonly unknown[] }
  | { readonly op: MembershipOp; readonly text: string }
);

/** The options of `query` and `explain`. */
export interface DocumentQueryOptions extends RangeOptions {
  /**
   * Orders by the part at this JSON Pointer, and then by key. Without a suitable index, the error has the code
   * FAILED_PRECONDITION, and its `metadata` has the `command` that creates the index, or the name of the `index` that is
   * still building.
   */
  orderBy?: string | undefined;
  /**
   * Like `orderBy`, which it excludes, but with up to four fields, such as `["-/total", "/name"]`, where `-` means
   * descending. Ties are in key order, in the direction of the last field.
   */
  sort?: readonly string[] | undefined;
  /** The JSON Pointers whose strings the tests and the ordering compare case-folded. */
  ignoreCase?: readonly string[] | undefined;
  /**
   * The JSON Pointers whose RFC 3339 strings the ordering, the totals and the index treat as instants. An operand is such a
   * string or a `Date`.
   */
  asTime?: readonly string[] | undefined;
  /** Uses this index instead of the planner's choice, and fails if it cannot serve the query. */
  index?: string | undefined;
}

export interface QueryPageOptions extends Omit<DocumentQueryOptions, "limit" | "pageSize"> {
  /** The maximum number of entries in the page. Defaults to the server's page size (1000). */
  limit?: number | undefined;
  /** The `nextPageToken` of the previous page of the same query. */
  pageToken?: string | undefined;
}

export type QueryCountOptions = Omit<DocumentQueryOptions, "limit" | "pageSize" | "reverse" | "keysOnly" | "fields">;

/** One page of a query. */
export interface QueryPage {
  /** The matching entries. A page may be empty although another page follows. */
  readonly entries: Entry[];
  /** The `pageToken` of the next page, or `undefined` on the last page. */
  readonly nextPageToken: string | undefined;
}

/** How the first page of a query was read. */
export interface QueryPlan {
  /** The names of the indexes that were used. */
  readonly indexes: readonly string[];
  readonly shardsRead: number;
  /** The number of shards that scanned the key range instead of using an index. */
  readonly shardsScanned: number;
  /** Why a shard used no index. Empty if `shardsScanned` is 0. */
  readonly scanReason: string;
  /** The number of documents that were read to produce the page. */
  readonly rowsExamined: number;
  /** The number of entries in the page. */
  readonly rowsReturned: number;
  /** The number of index entries that were read, including the planner's probes. `explain` always sets it. */
  readonly entriesExamined?: number;
  /** The number of deleted, expired or overwritten rows that were skipped. `explain` always sets it. */
  readonly rowsSkipped?: number;
  /** The command that creates an index for this query. Absent if no further index would help. */
  readonly advice?: string;
}

export interface CreateIndexOptions extends CallOptions {
  /** The index covers the keys with this prefix, or all keys if it is empty. */
  prefix: string;
  /** One to four JSON Pointers or results of `descending`, `nocase` and `each`. */
  fields: readonly string[];
  /** Partitions the index by this many leading key segments. The index then serves only ranges within one partition. */
  segments?: number | undefined;
  /** The character that ends a segment. Defaults to `/`. Needs `segments` or `pattern`. */
  delimiter?: string | undefined;
  /** With false, return while the index is still building. Defaults to true. */
  wait?: boolean | undefined;
}

export interface CreatePatternIndexOptions extends Omit<CreateIndexOptions, "prefix" | "segments"> {
  /**
   * The index covers the keys that start with this pattern, in which a segment `*` stands for any one segment. It serves
   * ranges within one matching prefix.
   */
  pattern: string;
}

/** A secondary index and the progress of its build. Its size and use are absent if unknown, or if the user may not see them. */
export interface IndexInfo {
  readonly name: string;
  readonly prefix: string;
  /** The pattern of the keys that the index covers, if it has one. `prefix` is then the text before the first wildcard. */
  readonly pattern?: string;
  readonly fields: readonly string[];
  /** The number of leading key segments that name a partition, or 0 if the index has no partitions. */
  readonly segments: number;
  /** The character that ends a segment. Empty if `segments` is 0. */
  readonly delimiter: string;
  /** True if every shard has reported that its build is complete. */
  readonly ready: boolean;
  readonly shards: number;
  readonly shardsReady: number;
  /** The number of shards that did not respond, and whose progress is therefore unknown. */
  readonly shardsUnavailable: number;
  /** The number of existing documents that the build has indexed. */
  readonly documentsBackfilled: number;
  /** The estimated size of the index, for one replica of each shard. */
  readonly sizeBytes?: number;
  /** The number of pages that the index has served, on all nodes since each node started. */
  readonly reads?: number;
  /** The Unix time of the last of those reads, in milliseconds. */
  readonly lastReadMs?: number;
}

type Selection = Pick<QueryRequest, "filter" | "membership" | "fields" | "orderBy" | "sort" | "ignoreCase" | "asTime" | "index">;

/** Returns the request fields that select, order and project the documents. */
export function selectionOf({ filter, fields, orderBy, sort, ignoreCase, asTime, index }: DocumentQueryOptions): Selection {
  const selection: Selection = {
    filter: [],
    membership: [],
    fields: Array.from(fields ?? [], pointerText),
    ...(orderBy !== undefined && { orderBy: pointerText(orderBy) }),
    sort: Array.from(sort ?? [], pointerText),
    ignoreCase: Array.from(ignoreCase ?? [], pointerText),
    asTime: Array.from(asTime ?? [], pointerText),
    index: indexName(index ?? ""),
  };

  for (const [position, test] of Array.from(filter ?? []).entries()) {
    const where = `filter[${position}]`;
    checkOptions(where, test, SCHEMAS.fieldTest);
    const op = (test as Members)["op"];
    if (isMembershipOp(op)) {
      selection.membership.push(membershipMessage(test, op, where));
    } else {
      selection.filter.push(fieldTestMessage(test, where));
    }
  }
  return selection;
}

function membershipMessage(test: Members, op: MembershipOp, where: string): MembershipTestMessage {
  only(test, ["exists", "op"], where);
  const operand = only(test, ["value", "text"], where);
  if (op !== "contains" && operand === "value" && !Array.isArray(test["value"])) {
    throw invalid("INVALID_REQUEST", `${where}: the value of ${op} must be an array`);
  }

  const value = operand === "text" ? valueText(test["text"]) : operandText(test["value"]);
  return create(MembershipTestSchema, { pointer: pointerText(test["pointer"]), test: { case: op, value } });
}

export function planOf({ plan, items }: QueryResponse): QueryPlan {
  if (plan === undefined) {
    throw new KvError("other", "INTERNAL", "", "the node returned no query plan");
  }

  return {
    indexes: plan.indexes,
    shardsRead: plan.shardsRead,
    shardsScanned: plan.shardsScanned,
    scanReason: plan.scanReason,
    rowsExamined: Number(plan.rowsExamined),
    rowsReturned: items.length,
    entriesExamined: Number(plan.entriesExamined),
    rowsSkipped: Number(plan.rowsSkipped),
    ...(plan.advice !== "" && { advice: plan.advice }),
  };
}

export function indexName(name: unknown): string {
  return text(name, "the index name", "INVALID_REQUEST");
}

export function indexDefinition(name: string, options: Partial<CreateIndexOptions & CreatePatternIndexOptions>) {
  const { prefix, pattern, fields, segments, delimiter } = options;
  if (prefix === undefined && !pattern) {
    throw invalid("INVALID_KEY", 'createIndex needs a prefix or a pattern; the prefix "" covers all keys');
  }

  return {
    name: indexName(name),
    prefix: prefix === undefined ? "" : text(prefix, "prefix", "INVALID_KEY"),
    pattern: text(pattern ?? "", "pattern", "INVALID_REQUEST"),
    fields: Array.from(fields ?? [], pointerText),
    segments: uint("segments", segments ?? 0, "INVALID_REQUEST"),
    delimiter: text(delimiter ?? "", "delimiter", "INVALID_REQUEST"),
  };
}

export function indexInfo(index: Index | undefined): IndexInfo {
  if (index === undefined) {
    throw new KvError("other", "INTERNAL", "", "the node returned no index");
  }

  const { $typeName: _type, $unknown: _unknown, pattern, documentsBackfilled, sizeBytes, reads, lastReadMs, ...rest } = index;
  return {
    ...rest,
    ...(pattern !== "" && { pattern }),
    documentsBackfilled: Number(documentsBackfilled),
    ...(sizeBytes !== undefined && { sizeBytes: Number(sizeBytes) }),
    ...(reads !== undefined && { reads: Number(reads) }),
    ...(lastReadMs !== undefined && { lastReadMs: Number(lastReadMs) }),
  };
}

// Sums, minimums, maximums and averages over the documents of a query, which AggregationService provides.

import { create } from "@bufbuild/protobuf";

import { AggregateRequestSchema, type AggregateGroup as GroupMessage, type FieldTotals as TotalsMessage } from "../gen/kvstore/v1/kv_pb.js";
import { pointerText } from "./arguments.js";
import { INTERNALS, type BaseClient } from "./client.js";
import { checkOptions, SCHEMAS } from "./options.js";
import type { QueryCountOptions } from "./queries.js";
import { lowerBound, queryRequest, readRoute } from "./requests.js";

export interface AggregateOptions<Pointer extends string = string> extends Omit<QueryCountOptions, "orderBy" | "sort"> {
  /** The JSON Pointers of up to eight fields to total. Without any, the call only counts. */
  fields?: readonly Pointer[] | undefined;
  /** Returns one group for each value at this JSON Pointer, in the order of the values. */
  groupBy?: string | undefined;
}

/** The totals of the documents that share a value. */
export interface AggregateGroup<Pointer extends string = string> {
  /** The part at `groupBy` as JSON text. It is `undefined` for the documents that lack the part, and without `groupBy`. */
  readonly text: string | undefined;
  /** The number of documents. */
  readonly count: number;
  readonly fields: Readonly<Record<Pointer, FieldTotals>>;
}

/** The totals of one field. They are decimal strings, because a `number` would round them. */
export interface FieldTotals {
  /** The number of values in the totals. */
  readonly count: number;
  /** The number of documents in which the field is missing or not a number (with `asTime`: not a time). */
  readonly skipped: number;
  /** The exact sum, or `undefined` for times. */
  readonly sum: string | undefined;
  /** The least number, or the earliest time in RFC 3339. It is `undefined` if `count` is 0. */
  readonly min: string | undefined;
  /** The greatest number, or the latest time, likewise. */
  readonly max: string | undefined;
  /** The average, with up to 34 significant digits. It is `undefined` for times, and if `count` is 0. */
  readonly average: string | undefined;
}

/**
 * Counts and totals the documents that `query` would return. Without `groupBy`, there is exactly one group. `timeoutMs`
 * applies to each page.
 */
export async function aggregate<Pointer extends string = never>(
  client: BaseClient,
  options: AggregateOptions<Pointer> = {},
): Promise<AggregateGroup<Pointer>[]> {
  checkOptions("aggregate", options, SCHEMAS.aggregate);
  const { $typeName: _type, ...selection } = queryRequest(options);
  const grouping = options.groupBy === undefined ? {} : { groupBy: pointerText(options.groupBy) };
  const request = create(AggregateRequestSchema, { ...selection, ...grouping });

  const calls = client[INTERNALS]();
  const route = readRoute(lowerBound(options), options);
  for (;;) {
    const page = await calls.read("aggregate", request, options, route);
    if (page.nextPageToken === "") {
      return page.groups.map(groupOf);
    }
    request.pageToken = page.nextPageToken;
  }
}

function groupOf({ value, count, fields }: GroupMessage): AggregateGroup {
  return { text: value, count: Number(count), fields: Object.fromEntries(fields.map((each) => [each.pointer, totalsOf(each)])) };
}

function totalsOf({ count, skipped, sum, min, max, average }: TotalsMessage): FieldTotals {
  return { count: Number(count), skipped: Number(skipped), sum, min: unquoted(min), max: unquoted(max), average };
}

function unquoted(json: string | undefined): string | undefined {
  return json?.startsWith('"') ? (JSON.parse(json) as string) : json;
}

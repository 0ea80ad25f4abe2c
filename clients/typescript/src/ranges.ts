// The paged reads of ranges, scans, folders, queries and counts.

import { create } from "@bufbuild/protobuf";

import { CountRequestSchema, RangeRequestSchema, type QueryRequest, type QueryResponse, type RangeResponse } from "../gen/kvstore/v1/kv_pb.js";
import { text, uint } from "./arguments.js";
import type { CallOptions, Calls, Stub } from "./calls.js";
import type { ListFolderOptions, RangeOptions, ScanOptions } from "./client-options.js";
import { folderItems, queryOf } from "./documents.js";
import { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import { markPartial } from "./last-read.js";
import { Pager } from "./pager.js";
import { planOf, type DocumentQueryOptions, type QueryPage, type QueryPageOptions, type QueryPlan } from "./queries.js";
import { bounds, freshness, lowerBound, queryRequest, readRoute } from "./requests.js";

const PAGE_SIZE = 1_000;

/** Sends one attempt of a page's request. */
type Send<Response> = (stub: Stub, call: Parameters<Stub["range"]>[1]) => Promise<Response>;

/** Range and Count cannot carry membership tests, so `range`, `scan` and `count` call Query if they have one. */
export type Service = "range" | "query";

export class Ranges {
  constructor(private readonly calls: Calls) {}

  entries(service: Service, options: DocumentQueryOptions): AsyncGenerator<Entry, void, undefined> {
    return this.#entryPager(service, queryRequest(options), options).items(() => this.calls.check(options.signal));
  }

  async *scan(options: ScanOptions): AsyncGenerator<Entry, void, undefined> {
    const { calls } = this;
    const request = queryRequest(options);
    const deadline = options.timeoutMs === undefined ? undefined : calls.deadline(options);
    // Returns the time left for a call, or throws if the scan must end.
    const check = (): number | undefined => {
      calls.check(options.signal);
      const leftMs = deadline === undefined ? undefined : deadline - calls.clock.now();
      if (leftMs !== undefined && leftMs <= 0) {
        throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", `the scan did not finish within its timeoutMs of ${options.timeoutMs}`);
      }
      return leftMs;
    };

    let { consistency = "linearizable" } = options;
    let pager = this.#entryPager("range", request, options, check);
    if (consistency === "linearizable") {
      // A single page is atomic, so try without a snapshot first: a cross-shard snapshot briefly pauses all writes.
      await pager.read();
      if (!pager.done) {
        consistency = "snapshot";
        pager = this.#entryPager("range", { ...request, ...freshness({ consistency }) }, { ...options, consistency }, check);
      }
    }
    yield* pager.items(check, consistency === "snapshot");
  }

  folder(options: ListFolderOptions): AsyncGenerator<Entry | string, void, undefined> {
    const delimiter = text(options.delimiter ?? "/", "delimiter", "INVALID_REQUEST");
    if (delimiter === "") {
      throw invalid("INVALID_REQUEST", "delimiter is empty; use range to list all keys");
    }

    const request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options), ...queryOf(options), delimiter });
    const itemsOf = (page: RangeResponse) => folderItems(entriesOf(page, request), page.prefixes, request.reverse);
    return this.#pager(options, request, (stub, call) => stub.range(request, call), itemsOf).items(() => this.calls.check(options.signal));
  }

  async count(service: Service, options: DocumentQueryOptions): Promise<number> {
    const query = { ...queryRequest(options), countOnly: true };
    const request = usesQuery(service, query) ? query : create(CountRequestSchema, { ...bounds(options), ...freshness(options), filter: query.filter });
    const send: Send<{ count: bigint; nextPageToken: string }> = (stub, call) =>
      request.$typeName === query.$typeName ? stub.query(request, call) : stub.count(request, call);

    let total = 0;
    do {
      const page = await this.#fetch(options, send);
      total += Number(page.count);
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return total;
  }

  async page(options: QueryPageOptions): Promise<QueryPage> {
    const { limit, pageToken = "" } = options;
    const request = {
      ...queryRequest(options),
      ...(limit !== undefined && { limit: uint("limit", limit, "INVALID_LIMIT") }),
      pageToken: text(pageToken, "pageToken", "INVALID_PAGE_TOKEN"),
    };

    const page = await this.#fetch(options, (stub, call) => stub.query(request, call));
    return { entries: entriesOf(page, request), nextPageToken: page.nextPageToken || undefined };
  }

  async explain(options: DocumentQueryOptions): Promise<QueryPlan> {
    const limit = pageLimit(options, limitOf(options) ?? Infinity);
    const request = { ...queryRequest(options), ...(limit !== undefined && { limit }), explain: true };
    return planOf(await this.#fetch(options, (stub, call) => stub.query(request, call)));
  }

  #entryPager(service: Service, query: QueryRequest, options: RangeOptions, timeoutMs?: () => number | undefined): Pager<Entry> {
    const itemsOf = (page: RangeResponse | QueryResponse): Entry[] => entriesOf(page, query);
    if (usesQuery(service, query)) {
      return this.#pager(options, query, (stub, call) => stub.query(query, call), itemsOf, timeoutMs);
    }

    const request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options), filter: query.filter, fields: query.fields });
    return this.#pager(options, request, (stub, call) => stub.range(request, call), itemsOf, timeoutMs);
  }

  /** Returns a pager that sets the limit and the token of `request` before `send` sends it. `timeoutMs` returns the timeout of the next page. */
  #pager<Response extends { nextPageToken: string }, T>(
    options: RangeOptions,
    request: { limit?: number | undefined; pageToken: string },
    send: Send<Response>,
    itemsOf: (page: Response) => T[],
    timeoutMs = () => options.timeoutMs,
  ): Pager<T> {
    return new Pager(this.calls.clock, limitOf(options) ?? Infinity, async (atMost, pageToken) => {
      request.limit = pageLimit(options, atMost);
      request.pageToken = pageToken;
      const page = await this.#fetch(options, send, { signal: options.signal, headers: options.headers, timeoutMs: timeoutMs() });
      return { items: itemsOf(page), nextPageToken: page.nextPageToken };
    });
  }

  /** Reads one page. Closing the client aborts the call, because a browser's channel has no connection to close. */
  #fetch<Response>(options: ScanOptions, send: Send<Response>, call: CallOptions = options): Promise<Response> {
    const route = readRoute(lowerBound(options), options);
    return this.calls.abortable(options.signal, (signal) => this.calls.run(false, call, (stub, attempt) => send(stub, { ...attempt, signal }), route));
  }
}

function usesQuery(service: Service, { membership }: QueryRequest): boolean {
  return service === "query" || membership.length > 0;
}

function entriesOf({ items }: RangeResponse | QueryResponse, { fields }: { fields: string[] }): Entry[] {
  return items.map((item) => markPartial(new Entry(item), fields.length > 0));
}

/** Returns the size of the next page if `left` items remain, or `undefined` for the server's configured page size. */
function pageLimit({ pageSize }: Pick<RangeOptions, "pageSize">, left: number): number | undefined {
  if (pageSize === undefined) {
    return left < PAGE_SIZE ? left : undefined;
  }
  return Math.min(left, uint("pageSize", pageSize, "INVALID_LIMIT"));
}

function limitOf({ limit }: Omit<ScanOptions, "filter">): number | undefined {
  return limit === undefined ? undefined : uint("limit", limit, "INVALID_LIMIT", Number.MAX_SAFE_INTEGER);
}

// The paged reads of ranges, scans, folders, queries and counts.

import { create } from "@bufbuild/protobuf";

import { CountRequestSchema, RangeRequestSchema, type QueryRequest, type QueryResponse, type RangeResponse } from "../gen/kvstore/v1/kv_pb.js";
import { text, uint } from "./arguments.js";
import { attemptOf, type Attempt, type CallOptions, type Calls, type Stub } from "./calls.js";
import type { ListFolderOptions, RangeOptions, ScanOptions } from "./client-options.js";
import { folderItems, queryOf } from "./documents.js";
import { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import { markPartial } from "./last-read.js";
import { Pager } from "./pager.js";
import { planOf, type DocumentQueryOptions, type QueryPage, type QueryPageOptions, type QueryPlan } from "./queries.js";
import { bounds, freshness, lowerBound, queryRequest, readRoute } from "./requests.js";

const PAGE_SIZE = 1_000;

/** The methods that read a page. */
type PageMethod = "range" | "query" | "count";
type PageRequest<M extends PageMethod> = Parameters<Stub[M]>[0];
type Page<M extends PageMethod> = Awaited<ReturnType<Stub[M]>>;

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
    return this.#pager("range", request, options, itemsOf).items(() => this.calls.check(options.signal));
  }

  async count(service: Service, options: DocumentQueryOptions): Promise<number> {
    const query = { ...queryRequest(options), countOnly: true };
    const request = usesQuery(service, query) ? query : create(CountRequestSchema, { ...bounds(options), ...freshness(options), filter: query.filter });

    let total = 0;
    do {
      const page = await (request.$typeName === query.$typeName ? this.#fetch("query", request, options) : this.#fetch("count", request, options));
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

    const page = await this.#fetch("query", request, options);
    return { entries: entriesOf(page, request), nextPageToken: page.nextPageToken || undefined };
  }

  async explain(options: DocumentQueryOptions): Promise<QueryPlan> {
    const limit = pageLimit(options, limitOf(options) ?? Infinity);
    const request = { ...queryRequest(options), ...(limit !== undefined && { limit }), explain: true };
    return planOf(await this.#fetch("query", request, options));
  }

  #entryPager(service: Service, query: QueryRequest, options: RangeOptions, timeoutMs?: () => number | undefined): Pager<Entry> {
    const itemsOf = (page: RangeResponse | QueryResponse): Entry[] => entriesOf(page, query);
    if (usesQuery(service, query)) {
      return this.#pager("query", query, options, itemsOf, timeoutMs);
    }

    const request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options), filter: query.filter, fields: query.fields });
    return this.#pager("range", request, options, itemsOf, timeoutMs);
  }

  /** Returns a pager that sets the limit and the token of `request` for each page. `timeoutMs` returns the timeout of the next page. */
  #pager<M extends PageMethod, T>(
    method: M,
    request: PageRequest<M> & { limit?: number | undefined; pageToken: string },
    options: RangeOptions,
    itemsOf: (page: Page<M>) => T[],
    timeoutMs = () => options.timeoutMs,
  ): Pager<T> {
    return new Pager(this.calls.clock, limitOf(options) ?? Infinity, async (atMost, pageToken) => {
      request.limit = pageLimit(options, atMost);
      request.pageToken = pageToken;
      const page = await this.#fetch(method, request, options, { signal: options.signal, headers: options.headers, timeoutMs: timeoutMs() });
      return { items: itemsOf(page), nextPageToken: page.nextPageToken };
    });
  }

  /** Reads one page. Closing the client aborts the call, because a browser's channel has no connection to close. */
  #fetch<M extends PageMethod>(method: M, request: PageRequest<M>, options: ScanOptions, call: CallOptions = options): Promise<Page<M>> {
    const route = readRoute(lowerBound(options), options);
    const attempt = attemptOf(method, request) as Attempt<Page<M>>;
    return this.calls.abortable(options.signal, (signal) => this.calls.run(method, false, call, (stub, given) => attempt(stub, { ...given, signal }), route));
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

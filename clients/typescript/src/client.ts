// The client logic shared by Node and browsers. `node.ts` and `browser.ts` add the transport and the default endpoints.
//
// Arguments that protobuf cannot encode (a key with a lone surrogate, a ttl of 1.5) are rejected here, with the
// server's error reasons. The server validates everything else.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import {
  BatchGetRequestSchema,
  BatchPutRequestSchema,
  Consistency as ConsistencyEnum,
  CountRequestSchema,
  DeleteRangeRequestSchema,
  DeleteRequestSchema,
  GetRequestSchema,
  PutRequestSchema,
  QueryRequestSchema,
  RangeRequestSchema,
  type QueryRequest,
  type QueryResponse,
  type RangeResponse,
  type StatsResponse,
  type TxnRequest,
} from "../gen/kvstore/v1/kv_pb.js";
import { commentOf, entryVersion, expiry, idOf, keyText, leaseId, lifetime, pairsOf, pointerOf } from "./arguments.js";
import { rawBytes, text, touchTtl, ttlSeconds, uint, valueText, version } from "./arguments.js";
import { Cache, type CacheOptions } from "./cache.js";
import { Calls, HEDGED_WRITE, SYSTEM_CLOCK, type CallOptions, type Channel, type Clock, type Route } from "./calls.js";
import { folderItems, queryOf, type JsonPatchOperation, type Query, type QueryOptions } from "./documents.js";
import { Entry } from "./entry.js";
import { invalid, KvError, undefinedOn } from "./errors.js";
import { jsonText } from "./json.js";
import { Lease, type GetLeaseOptions, type LeaseDetails, type LeaseInfo, type ListLeasesOptions } from "./lease.js";
import { Acquisition, Election, type Lock, type LockOptions } from "./lock.js";
import { checkPrivate, type Token } from "./login.js";
import { checkOptions, isList, rejectOptions, SCHEMAS } from "./options.js";
import { Pager } from "./pager.js";
import { pipelined } from "./pipeline.js";
import { indexDefinition, indexInfo, indexName, planOf, selectionOf } from "./queries.js";
import type { CreateIndexOptions, CreatePatternIndexOptions, IndexInfo, QueryPage, QueryPlan } from "./queries.js";
import type { DocumentQueryOptions, QueryCountOptions, QueryPageOptions } from "./queries.js";
import { awaitBuild } from "./readiness.js";
import type { Router } from "./routing.js";
import { Runs, Transaction, type ExpiryOptions } from "./transact.js";
import { someKey, txnRequest, txnResult, type TxnOptions, type TxnResult } from "./txn.js";
import { Watch, type Change, type FilteredChange, type FilteredWatchOptions, type WatchOptions } from "./watch.js";

export interface ClientOptions {
  /**
   * `http://host:port`, `https://host:port` or `host:port`; a URL may omit the port. Defaults to `KVSTORE_ENDPOINTS`
   * (comma-separated), or else `http://127.0.0.1:9090` (`https://127.0.0.1:9090` with a security directory). In
   * browsers, defaults to the page's origin. `host:port` uses TLS if there is a security directory or a token.
   */
  endpoints?: string | readonly string[] | undefined;
  /**
   * Node only: the directory that contains `ca.crt` and the client's credential, either `token`, or `tls.crt` and
   * `tls.key`. Defaults to `KVSTORE_SECURITY_DIR`, if set.
   */
  security?: string | undefined;
  /** An access token, mainly for browsers. It takes precedence over the token in `security`. */
  token?: string | undefined;
  /**
   * Node only: `grpc` (the default, for the gRPC port) or `grpc-web` (for the HTTP port). Browsers always use
   * `grpc-web`.
   */
  transport?: "grpc" | "grpc-web" | undefined;
  /** The time limit in milliseconds for a call, including its retries. Defaults to 5000. */
  timeoutMs?: number | undefined;
  /**
   * Node with `grpc` only: send calls directly to the replicas of their shard, if the advertised addresses are
   * reachable. Defaults to true. Routing is disabled with a custom `connect`, or if only some endpoints use `https`.
   */
  routing?: boolean | undefined;
  /** Let concurrent small calls share messages. Defaults to true. Pipelining is disabled with a custom `connect`. */
  pipelining?: boolean | undefined;
  /**
   * Opens the connection to an endpoint, replacing `transport`. Use it for custom certificates, interceptors or
   * proxies.
   */
  connect?: ((endpoint: string) => Channel) | undefined;
}

export interface WriteOptions extends CallOptions {
  /** An idempotency key, 1 to 64 bytes. By default, each call generates a random id and keeps it across its retries. */
  requestId?: string | undefined;
}

export interface CommentOptions {
  /** A comment for the key history, 1 to 256 bytes. The write fails if no history policy covers any of its keys. */
  comment?: string | undefined;
}

export interface TransactOptions extends CallOptions, CommentOptions {}

export interface DeleteOptions extends WriteOptions, CommentOptions {
  /**
   * Write only if the key has this version; `0n` means only if the key does not exist. Otherwise throws
   * `version-mismatch`. `undefined` means no condition, so use `ifUnchanged` instead of `entry?.version`.
   */
  ifVersion?: bigint | undefined;
  /**
   * Write only if the key is as `get` returned it. Otherwise throws `version-mismatch`. **`undefined` is a condition
   * too**: the key must still be missing. Omit the option for an unconditional write.
   */
  ifUnchanged?: Entry | undefined;
}

export interface PutOptions extends DeleteOptions, ExpiryOptions {
  /** Write only if the key exists, or else throw `key-not-found`. */
  ifExists?: boolean | undefined;
}

export type TouchOptions = Omit<DeleteOptions, "comment">;

export interface PatchOptions extends DeleteOptions {
  /** Treat a missing key as `{}` instead of throwing `key-not-found`. */
  create?: boolean | undefined;
}

export interface BatchPutOptions extends WriteOptions, CommentOptions {
  /** Seconds until the keys expire, rounded up. If absent, the keys do not expire. */
  ttl?: number | undefined;
  /**
   * Make the batch atomic per shard only, which is faster for bulk loading. After a failure, some shards may have
   * stored their keys.
   */
  perShard?: boolean | undefined;
}

/** Keys with their values: an object's own properties, or a Map. */
export type Entries<T> = ReadonlyMap<string, T> | Readonly<Record<string, T>>;

/**
 * The consistency level of a read. Defaults to `linearizable`. `snapshot` also reads all keys and pages at one point in
 * time. `stale` reads from any replica. `lease` requires that the operator has enabled lease reads.
 */
export type Consistency = "linearizable" | "snapshot" | "stale" | "lease";

export interface ReadOptions extends CallOptions {
  consistency?: Consistency | undefined;
}

export interface GetOptions extends ReadOptions {
  /** Return only the part at this JSON Pointer, such as `/address/city`, or throw `field-not-found`. */
  pointer?: string | undefined;
}

export interface ScanOptions extends ReadOptions, QueryOptions {
  /** Restricts the range to keys with this prefix. */
  prefix?: string | undefined;
  /** The start of the range, inclusive. */
  start?: string | undefined;
  /** The end of the range, exclusive. */
  end?: string | undefined;
  /** The maximum total number of entries, at least 1. */
  limit?: number | undefined;
  /** Return keys in descending order. */
  reverse?: boolean | undefined;
  /** Omit the values. */
  keysOnly?: boolean | undefined;
}

export interface RangeOptions extends ScanOptions {
  /** The number of entries per page, from 1 to 10,000. Defaults to the server's page size (1000). */
  pageSize?: number | undefined;
}

export interface ListFolderOptions extends RangeOptions {
  /** The text that separates folder levels. Defaults to `/`. */
  delimiter?: string | undefined;
}

export interface CountOptions extends ReadOptions, Pick<ScanOptions, "prefix" | "start" | "end" | "filter"> {}

export interface DeleteRangeOptions extends CallOptions, CommentOptions {
  /** Restricts the range to keys with this prefix. */
  prefix?: string | undefined;
  /** The start of the range, inclusive. It is a whole key, and must start with `prefix`. */
  start?: string | undefined;
  /** The end of the range, exclusive. Likewise a whole key. */
  end?: string | undefined;
  /** Must be true if there is no `prefix`, and `start` or `end` is missing or empty. The other bound still applies. */
  all?: boolean | undefined;
}

/** The responding node's statistics, in total and per shard. */
export type Stats = Omit<StatsResponse, "$typeName" | "$unknown">;

/** The key of the method through which `keyHistory` and `aggregate` share a client's connections. */
export const INTERNALS = Symbol.for("kvstore.internals");

const TIMEOUT_MS = 5_000;
const PAGE_SIZE = 1_000;

const CONSISTENCY = {
  linearizable: ConsistencyEnum.LINEARIZABLE,
  snapshot: ConsistencyEnum.SNAPSHOT,
  stale: ConsistencyEnum.STALE,
  lease: ConsistencyEnum.LEASE,
} as const;

/** The common part of `Client` for Node and `Client` for browsers. */
export abstract class BaseClient {
  readonly #calls: Calls;

  /** @internal */
  protected constructor(
    options: ClientOptions,
    endpoints: string,
    connect: (endpoint: string) => Channel,
    route?: (calls: Calls) => Router,
    clock: Clock = SYSTEM_CLOCK,
    token?: Token,
  ) {
    const given = options.endpoints ?? endpoints;
    // A security directory supplies a `token` function too, even if it has only certificates.
    const scheme = token === undefined ? "http" : "https";
    const list = (typeof given === "string" ? given.split(",") : given).map((endpoint) => endpointUrl(endpoint, scheme));
    if (list.length === 0) {
      throw invalid("INVALID_ENDPOINT", "endpoints is empty; at least one is needed");
    }
    if (token !== undefined) {
      checkPrivate(list);
    }
    const open = options.connect ?? (options.pipelining === false ? connect : (endpoint: string) => pipelined(connect(endpoint)));
    this.#calls = new Calls(list, open, options.timeoutMs ?? TIMEOUT_MS, clock);
    if (options.routing !== false && options.connect === undefined && list.every((url) => url.startsWith(this.#calls.scheme))) {
      this.#calls.router = route?.(this.#calls);
    }
  }

  /** @internal */
  [INTERNALS](): Calls {
    return this.#calls;
  }

  /** Stores `value` as JSON, replacing any existing value and its TTL. Returns the key's new version. */
  async put(key: string, value: unknown, options: PutOptions = {}): Promise<bigint> {
    checkOptions("put", options, SCHEMAS.put);
    return this.#put(key, { case: "value", value: jsonText(value) }, options);
  }

  /** Stores already encoded JSON text byte for byte. */
  async putText(key: string, value: string, options: PutOptions = {}): Promise<bigint> {
    checkOptions("putText", options, SCHEMAS.put);
    return this.#put(key, { case: "value", value: valueText(value) }, options);
  }

  /** Stores arbitrary bytes. The array is copied, so the caller may modify it as soon as this method returns. */
  async putRaw(key: string, value: Uint8Array, options: PutOptions = {}): Promise<bigint> {
    checkOptions("putRaw", options, SCHEMAS.put);
    return this.#put(key, { case: "raw", value: rawBytes(value) }, options);
  }

  async #put(
    key: string,
    content: MessageInitShape<typeof PutRequestSchema>["content"] & object,
    options: PutOptions,
  ): Promise<bigint> {
    const ifExists = options.ifExists === true;
    const request = create(PutRequestSchema, { key: keyText(key), content, ifExists, ...writeFields(key, options), ...lifetime(options) });
    const answer = await this.#calls.run(true, options, (stub, call) => stub.put(request, call), writeRoute(key));
    return answer.version;
  }

  /** Reads one key; `undefined` when it is missing or has expired. */
  async get(key: string, options: GetOptions = {}): Promise<Entry | undefined> {
    checkOptions("get", options, SCHEMAS.get);
    const request = create(GetRequestSchema, { key: keyText(key), ...freshness(options), ...pointerOf(options) });
    return this.#calls
      .run(false, options, (stub, call) => stub.get(request, call), readRoute(key, options))
      .then((response) => new Entry(response), undefinedOn("key-not-found"));
  }

  /**
   * Sets a key's TTL in seconds, or removes it with `null`, and detaches the key from its lease. Returns the unchanged
   * version. Watchers receive no event. A missing key throws `key-not-found`.
   */
  async touch(key: string, ttl: number | null, options: TouchOptions = {}): Promise<bigint> {
    checkOptions("touch", options, SCHEMAS.touch);
    const request = { key: keyText(key), ...touchTtl(ttl), ...writeFields(key, options) };
    return (await this.#calls.run(true, options, (stub, call) => stub.touch(request, call), writeRoute(key))).version;
  }

  /** Atomically applies a JSON Merge Patch (RFC 7396), in which `null` removes a member. Returns the new version. */
  async mergePatch(key: string, patch: unknown, options: PatchOptions = {}): Promise<bigint> {
    checkOptions("mergePatch", options, SCHEMAS.patch);
    return this.#patch(key, "merge", jsonText(patch, "patch"), options);
  }

  /** Like `mergePatch`, but takes already encoded JSON text. */
  async mergePatchText(key: string, patch: string, options: PatchOptions = {}): Promise<bigint> {
    checkOptions("mergePatchText", options, SCHEMAS.patch);
    return this.#patch(key, "merge", valueText(patch), options);
  }

  /** Atomically applies a JSON Patch (RFC 6902), or throws `patch-failed`. Returns the new version. */
  async jsonPatch(key: string, patch: readonly JsonPatchOperation[], options: PatchOptions = {}): Promise<bigint> {
    checkOptions("jsonPatch", options, SCHEMAS.patch);
    return this.#patch(key, "jsonPatch", jsonText(patch, "patch"), options);
  }

  /** Like `jsonPatch`, but takes already encoded JSON text. */
  async jsonPatchText(key: string, patch: string, options: PatchOptions = {}): Promise<bigint> {
    checkOptions("jsonPatchText", options, SCHEMAS.patch);
    return this.#patch(key, "jsonPatch", valueText(patch), options);
  }

  async #patch(key: string, kind: "merge" | "jsonPatch", value: string, options: PatchOptions): Promise<bigint> {
    const request = { key: keyText(key), patch: { case: kind, value }, create: options.create === true, ...writeFields(key, options) };
    return (await this.#calls.run(true, options, (stub, call) => stub.patch(request, call), writeRoute(key))).version;
  }

  /** Deletes one key. Returns whether it existed. */
  async delete(key: string, options: DeleteOptions = {}): Promise<boolean> {
    checkOptions("delete", options, SCHEMAS.delete);
    const request = create(DeleteRequestSchema, { key: keyText(key), ...writeFields(key, options) });
    const answer = await this.#calls.run(true, options, (stub, call) => stub.delete(request, call), writeRoute(key));
    return answer.deleted;
  }

  /**
   * Deletes the keys in a range that exist when the call starts, and returns how many it deleted. A key written at
   * the start of the call may be deleted too.
   *
   * It is not atomic: readers may see a partly deleted range. If the deadline expires partway, it throws
   * `outcome-unknown`, and a retry deletes the rest. Keys deleted by a failed attempt are not counted.
   */
  async deleteRange(options: DeleteRangeOptions): Promise<number> {
    checkOptions("deleteRange", options, SCHEMAS.deleteRange);
    const { startKey, endKey, prefix } = bounds(options);
    const range = { startKey, endKey, ...(prefix !== undefined && { prefix }), all: options.all === true };
    const request = create(DeleteRangeRequestSchema, { ...range, ...commentOf(options) });
    // The call may need its whole deadline, of which a follower would get only half.
    const route: Route = { key: lowerBound(options), policy: "leader" };
    const answer = await this.#calls.run(true, options, (stub, call) => stub.deleteRange(request, call), route);
    return Number(answer.deleted);
  }

  /** Stores multiple values as JSON, atomically. Returns the number stored. */
  async batchPut(entries: Entries<unknown>, options: BatchPutOptions = {}): Promise<number> {
    checkOptions("batchPut", options, SCHEMAS.batchPut);
    return this.#batchPut(entries, jsonText, options);
  }

  /** Like `batchPut`, but stores already encoded JSON texts. */
  async batchPutText(entries: Entries<string>, options: BatchPutOptions = {}): Promise<number> {
    checkOptions("batchPutText", options, SCHEMAS.batchPut);
    return this.#batchPut(entries, valueText, options);
  }

  async #batchPut(entries: Entries<unknown>, encode: (value: unknown, name: string) => string, options: BatchPutOptions): Promise<number> {
    const pairs = pairsOf(entries);
    const perShard = options.perShard ?? false;
    const request = create(BatchPutRequestSchema, { requestId: idOf(options.requestId), ...expiry(options), ...commentOf(options), perShard });
    // Use `fromEntries`, because an assignment would treat the key `__proto__` specially.
    request.entries = Object.fromEntries(pairs.map(([key, value]) => [keyText(key), encode(value, `entries[${JSON.stringify(key)}]`)]));
    const answer = await this.#calls.run(true, options, (stub, call) => stub.batchPut(request, call), writeRoute(pairs[0]?.[0]));
    return answer.count;
  }

  /** Reads multiple keys. Entries are in the order of `keys`, and missing keys are omitted. */
  async batchGet(keys: Iterable<string>, options: ReadOptions = {}): Promise<Entry[]> {
    checkOptions("batchGet", options, SCHEMAS.read);
    if (!isList(keys)) {
      throw invalid("INVALID_REQUEST", "keys must be a list of strings; use get for a single key");
    }
    const request = create(BatchGetRequestSchema, { keys: Array.from(keys, keyText), ...freshness(options) });
    const answer = await this.#calls.run(false, options, (stub, call) => stub.batchGet(request, call), readRoute(request.keys[0], options));
    return answer.items.map((item) => new Entry(item));
  }

  /** Atomically runs `do` if all conditions in `when` hold, and `otherwise` if not. */
  async txn(options: TxnOptions): Promise<TxnResult> {
    checkOptions("txn", options, SCHEMAS.txn);
    return this.#txn({ ...txnRequest(options), ...commentOf(options) }, options);
  }

  async #txn(request: TxnRequest, options: CallOptions): Promise<TxnResult> {
    const route = writeRoute(someKey(request));
    return txnResult(await this.#calls.run(true, options, (stub, call) => stub.txn(request, call), route));
  }

  /**
   * Calls `run` in an optimistic transaction and returns its result. Its reads and writes are atomic.
   *
   * **The function may run several times**: it is rerun whenever another client has changed a key that it read, so it
   * must have no other side effects. It sees its own writes. They are committed when it returns, and discarded if it
   * throws. It must await every task that uses the transaction, which ends when the function returns.
   *
   * `timeoutMs` covers all runs. If conflicts persist until then, the call throws `version-mismatch`.
   */
  async transact<T>(run: (transaction: Transaction) => T | Promise<T>, options: TransactOptions = {}): Promise<T> {
    checkOptions("transact", options, SCHEMAS.transact);
    const runs = new Runs(this.#calls, options);
    const comment = commentOf(options);
    // A request that only validates reads has no comment, which the server would reject.
    const counts = async (request: TxnRequest | undefined): Promise<boolean> =>
      request === undefined || (await this.#txn({ ...request, ...(request.operations.length > 0 && comment) }, runs.left())).succeeded;
    for (; ; await runs.wait()) {
      const transaction = new Transaction((key) => this.get(key, runs.left()));
      let result: T;
      try {
        result = await run(transaction);
      } catch (error) {
        transaction.close();
        // The exception may result from inconsistent reads, so rethrow it only if the reads validate.
        if (transaction.failed || (await counts(transaction.ended(false)))) {
          throw error;
        }
        continue;
      }
      if (await counts(await transaction.returned(result))) {
        return result;
      }
    }
  }

  /**
   * Iterates over a key range in order, fetching pages on demand. Each page is a call with its own deadline and
   * retries. By default, later pages see later writes; `scan` reads one state of the store.
   */
  async *range(options: RangeOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("range", options, SCHEMAS.range);
    yield* this.#rangePager(options, queryOf(options), pageEntries).items(() => this.#calls.check(options.signal));
  }

  /**
   * Like `range`, but reads one state of the store, for example for an export. A result of more than one page comes from
   * a snapshot, which lasts while the loop takes at least one entry every 40 seconds. If the snapshot is lost, the scan
   * throws with the reason SNAPSHOT_GONE; use `range` to continue in a newer state instead. With consistency `stale` or
   * `lease`, it takes no snapshot, and later pages see later writes.
   *
   * `timeoutMs` covers the whole scan. Without it, the client's timeout applies to each page.
   */
  async *scan(options: ScanOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("scan", options, SCHEMAS.scan);
    const query = queryOf(options);
    const deadline = options.timeoutMs === undefined ? undefined : this.#calls.deadline(options);
    // Returns the time left for a call, or throws if the scan must end.
    const check = (): number | undefined => {
      this.#calls.check(options.signal);
      const leftMs = deadline === undefined ? undefined : deadline - this.#calls.clock.now();
      if (leftMs !== undefined && leftMs <= 0) {
        throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", `the scan did not finish within its timeoutMs of ${options.timeoutMs}`);
      }
      return leftMs;
    };

    let { consistency = "linearizable" } = options;
    let pager = this.#rangePager(options, query, pageEntries, check);
    if (consistency === "linearizable") {
      // A single page is atomic, so try without a snapshot first: a cross-shard snapshot briefly pauses all writes.
      await pager.read();
      if (!pager.done) {
        consistency = "snapshot";
        pager = this.#rangePager({ ...options, consistency }, query, pageEntries, check);
      }
    }
    yield* pager.items(check, consistency === "snapshot");
  }

  /**
   * Like `range`, but lists one folder level. Keys that contain the delimiter after `prefix` are replaced by their
   * common prefix, a string that ends with the delimiter. Prefixes count towards `limit`, and `filter` applies only to
   * entries.
   */
  async *listFolder(options: ListFolderOptions = {}): AsyncGenerator<Entry | string, void, undefined> {
    checkOptions("listFolder", options, SCHEMAS.listFolder);
    const delimiter = text(options.delimiter ?? "/", "delimiter", "INVALID_REQUEST");
    if (delimiter === "") {
      throw invalid("INVALID_REQUEST", "delimiter is empty; use range to list all keys");
    }
    const pager = this.#rangePager(options, { ...queryOf(options), delimiter }, (page) => folderItems(page, options.reverse === true));
    yield* pager.items(() => this.#calls.check(options.signal));
  }

  /** Returns a pager over Range calls. `timeoutMs` returns the timeout of the next page. */
  #rangePager<T>(
    options: RangeOptions,
    query: Query & { delimiter?: string },
    itemsOf: (page: RangeResponse) => T[],
    timeoutMs = () => options.timeoutMs,
  ): Pager<T> {
    const request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options), ...query });
    const route = readRoute(lowerBound(options), options);
    // Abort the page when the client is closed, because a browser's channel has no connection to close.
    const fetch = (signal: AbortSignal) => {
      const page = { signal: options.signal, headers: options.headers, timeoutMs: timeoutMs() };
      return this.#calls.run(false, page, (stub, call) => stub.range(request, { ...call, signal }), route);
    };
    return this.#pager(options, request, itemsOf, () => this.#calls.abortable(options.signal, fetch));
  }

  /** Returns a pager that sets the limit and the token of `request` before `fetch` sends it. */
  #pager<Response extends { nextPageToken: string }, T>(
    options: Omit<RangeOptions, "filter">,
    request: { limit?: number | undefined; pageToken: string },
    itemsOf: (page: Response) => T[],
    fetch: () => Promise<Response>,
  ): Pager<T> {
    return new Pager(this.#calls.clock, limitOf(options) ?? Infinity, async (atMost, pageToken) => {
      request.limit = pageLimit(options, atMost);
      request.pageToken = pageToken;
      const page = await fetch();
      return { items: itemsOf(page), nextPageToken: page.nextPageToken };
    });
  }

  /** Counts the keys that `range` would return. The server counts in pages, and `timeoutMs` applies to each page. */
  async count(options: CountOptions = {}): Promise<number> {
    checkOptions("count", options, SCHEMAS.count);
    const request = create(CountRequestSchema, { ...bounds(options), ...freshness(options), filter: queryOf(options).filter });
    const route = readRoute(lowerBound(options), options);
    let total = 0;
    do {
      const page = await this.#calls.run(false, options, (stub, call) => stub.count(request, call), route);
      total += Number(page.count);
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return total;
  }

  /** Like `range`, but can also order by fields and test membership. */
  async *query(options: DocumentQueryOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("query", options, SCHEMAS.query);
    const request = queryRequest(options);
    const pager = this.#pager<QueryResponse, Entry>(options, request, pageEntries, () => this.#query(request, options));
    yield* pager.items(() => this.#calls.check(options.signal));
  }

  /** Reads one page of a `query`, for example to serve one page of a web application. */
  async queryPage(options: QueryPageOptions = {}): Promise<QueryPage> {
    checkOptions("queryPage", options, SCHEMAS.queryPage);
    const page = await this.#query(pageRequest(options), options);
    return { entries: pageEntries(page), nextPageToken: page.nextPageToken || undefined };
  }

  /** Counts the entries that `query` would return. `timeoutMs` applies to each page. */
  async queryCount(options: QueryCountOptions = {}): Promise<number> {
    checkOptions("queryCount", options, SCHEMAS.queryCount);
    const request = { ...queryRequest(options), countOnly: true };

    let total = 0;
    do {
      const page = await this.#query(request, options);
      total += Number(page.count);
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return total;
  }

  /** Reads the first page of a `query`, and returns how the page was read. */
  async explain(options: DocumentQueryOptions = {}): Promise<QueryPlan> {
    checkOptions("explain", options, SCHEMAS.query);
    const limit = pageLimit(options, limitOf(options) ?? Infinity);
    return planOf(await this.#query({ ...queryRequest(options), ...(limit !== undefined && { limit }), explain: true }, options));
  }

  async #query(request: QueryRequest, options: DocumentQueryOptions): Promise<QueryResponse> {
    const route = readRoute(lowerBound(options), options);
    return this.#calls.run(false, options, (stub, call) => stub.query(request, call), route);
  }

  /**
   * Creates a secondary index, and waits until it is ready. Needs the admin permission. Repeating the call is not an
   * error, but a different definition with the same name is. The server's warning about a probable mistake, such as a `*` in
   * the prefix, goes to `console.warn`.
   *
   * `timeoutMs` includes the wait. Without it, the client's timeout applies to each request, and only `signal` limits the
   * wait. The build continues after a timeout.
   */
  async createIndex(name: string, options: CreateIndexOptions | CreatePatternIndexOptions): Promise<IndexInfo> {
    checkOptions("createIndex", options, SCHEMAS.createIndex);
    const request = indexDefinition(name, options);
    const deadline = options.timeoutMs === undefined ? Infinity : this.#calls.deadline(options);

    const { index, warning } = await this.#calls.run(true, options, (stub, call) => stub.createIndex(request, call));
    if (warning !== "") {
      console.warn(`kvstore: index ${JSON.stringify(name)}: ${warning}`);
    }

    if (options.wait === false || index?.ready) {
      return indexInfo(index);
    }
    const find = async (call: CallOptions) => (await this.listIndexes(call)).find((each) => each.name === name);
    return awaitBuild(this.#calls, find, "index", name, deadline, options);
  }

  /** Lists the indexes that the user can query, in name order, with their build progress, size and use. */
  async listIndexes(options: CallOptions = {}): Promise<IndexInfo[]> {
    checkOptions("listIndexes", options, SCHEMAS.call);
    return (await this.#calls.run(false, options, (stub, call) => stub.listIndexes({}, call))).indexes.map(indexInfo);
  }

  /** Drops an index, or cancels its build. Returns whether the index existed. Needs the admin permission. */
  async dropIndex(name: string, options: CallOptions = {}): Promise<boolean> {
    checkOptions("dropIndex", options, SCHEMAS.call);
    const request = { name: indexName(name) };
    return (await this.#calls.run(true, options, (stub, call) => stub.dropIndex(request, call))).dropped;
  }

  /**
   * Streams changes to keys: puts, deletes and expirations. A broken stream is resumed, on another endpoint if
   * necessary. The watch runs until the loop exits, `signal` is aborted or a non-retryable error occurs.
   */
  watch(options?: WatchOptions & { filter?: undefined }): AsyncGenerator<Change, void, undefined>;
  /** Streams changes to keys, and reports each put that fails the filter as `unmatched`. */
  watch(options: FilteredWatchOptions): AsyncGenerator<FilteredChange, void, undefined>;
  async *watch(options: FilteredWatchOptions = {}): AsyncGenerator<FilteredChange, void, undefined> {
    checkOptions("watch", options, SCHEMAS.watch);
    yield* this.#watch(options);
  }

  async *#watch(options: FilteredWatchOptions, timeoutMs?: number): AsyncGenerator<FilteredChange, void, undefined> {
    const watch = new Watch(this.#calls, options, timeoutMs);
    try {
      for (;;) {
        for (const change of await watch.next()) {
          watch.check(); // One message may carry many changes.
          yield change;
        }
      }
    } finally {
      await watch.close();
    }
  }

  /**
   * Loads the keys under `prefix` into memory, and keeps them current with a watch until the cache is closed. A cache
   * never evicts: if it would exceed `maxKeys` or `maxBytes`, it fails with the reason CACHE_TOO_LARGE.
   */
  async cache(prefix: string, options: CacheOptions = {}): Promise<Cache> {
    checkOptions("cache", options, SCHEMAS.cache);
    return Cache.load(this.#watch.bind(this), this.#calls, prefix, options);
  }

  /** Creates a lease of `ttl` seconds that the caller must renew, and returns its id. See `lease` for automatic renewal. */
  async grantLease(ttl: number, options: WriteOptions = {}): Promise<bigint> {
    checkOptions("grantLease", options, SCHEMAS.write);
    const request = { ttl: ttlSeconds(ttl), requestId: idOf(options.requestId) };
    return (await this.#calls.run(true, options, (stub, call) => stub.grantLease(request, call), HEDGED_WRITE)).id;
  }

  /** Restarts the TTLs of leases. Returns the ids of the leases that have ended. */
  async renewLeases(ids: Iterable<bigint>, options: CallOptions = {}): Promise<bigint[]> {
    checkOptions("renewLeases", options, SCHEMAS.call);
    if (!isList(ids)) {
      throw invalid("INVALID_REQUEST", "ids must be a list of lease ids");
    }
    const request = { ids: Array.from(ids, leaseId) };
    return (await this.#calls.run(true, options, (stub, call) => stub.renewLeases(request, call), HEDGED_WRITE)).ended;
  }

  /** Ends a lease and deletes its keys. Returns false if the lease had already ended. */
  async revokeLease(id: bigint, options: CallOptions = {}): Promise<boolean> {
    checkOptions("revokeLease", options, SCHEMAS.call);
    const request = { id: leaseId(id) };
    return (await this.#calls.run(true, options, (stub, call) => stub.revokeLease(request, call), HEDGED_WRITE)).revoked;
  }

  /** Describes a lease. Returns `undefined` if the lease has ended. */
  async getLease(id: bigint, options: GetLeaseOptions = {}): Promise<LeaseDetails | undefined> {
    checkOptions("getLease", options, SCHEMAS.getLease);
    const request = { id: leaseId(id), keys: options.keys === true };
    return this.#calls.run(false, options, (stub, call) => stub.getLease(request, call)).then(
      ({ grantedTtl, ttl, owner, keys, moreKeys }) => ({ id, grantedTtl, ttl, owner, keys, moreKeys }),
      undefinedOn("lease-not-found"),
    );
  }

  /** Iterates over the user's leases, or all leases for an administrator. `timeoutMs` applies to each page. */
  async *listLeases(options: ListLeasesOptions = {}): AsyncGenerator<LeaseInfo, void, undefined> {
    checkOptions("listLeases", options, SCHEMAS.listLeases);
    const { pageSize } = options;
    const request = { pageToken: "", ...(pageSize !== undefined && { limit: uint("pageSize", pageSize, "INVALID_LIMIT") }) };
    do {
      const page = await this.#calls.run(false, options, (stub, call) => stub.listLeases(request, call));
      for (const { id, grantedTtl, ttl, owner } of page.leases) {
        this.#calls.check(options.signal);
        yield { id, grantedTtl, ttl, owner };
      }
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
  }

  /**
   * Grants a lease of `ttl` seconds, and renews it in the background until it is closed or lost. `timeoutMs` and
   * `signal` apply only to the grant.
   */
  async lease(ttl: number, options: CallOptions = {}): Promise<Lease> {
    checkOptions("lease", options, SCHEMAS.call);
    const seconds = ttlSeconds(ttl);
    const sent = this.#calls.clock.now();
    return new Lease(this, this.#calls, await this.grantLease(seconds, options), seconds, sent, options.headers);
  }

  /** Waits for the lock whose key is `name`, and acquires it. Locks are neither reentrant nor fair. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions("lock", options, SCHEMAS.lock);
    return new Acquisition(this, this.#calls, this.#watch.bind(this), name, options).wait();
  }

  /** Like `lock`, but returns `undefined` if the lock is held. */
  async tryLock(name: string, options: LockOptions = {}): Promise<Lock | undefined> {
    checkOptions("tryLock", options, SCHEMAS.lock);
    return new Acquisition(this, this.#calls, this.#watch.bind(this), name, options).once();
  }

  /** Returns the leader election whose key is `name`, without sending a request. */
  election(name: string): Election {
    rejectOptions("election", arguments[1]);
    return new Election(this, name);
  }

  /** Returns the storage and operation statistics of the responding node. */
  async stats(options: CallOptions = {}): Promise<Stats> {
    checkOptions("stats", options, SCHEMAS.call);
    return this.#calls.run(false, options, (stub, call) => stub.stats({}, call));
  }

  /** Closes all connections. Running calls and loops fail, and so do later calls. Leases are left to expire. */
  close(): void {
    this.#calls.close();
  }
}

function endpointUrl(endpoint: string, defaultScheme: string): string {
  const text = endpoint.trim();
  try {
    const { protocol, host, origin, href } = new URL(text.includes("://") ? text : `${defaultScheme}://${text}`);
    // An endpoint may not have a path or user name. Note that `URL` drops the port if it is the scheme's default.
    if (/^https?:$/.test(protocol) && href === `${origin}/` && (text.includes("://") || /:\d+\/?$/.test(text))) {
      return `${protocol}//${host}`;
    }
  } catch {
    // Fall through to the error below.
  }
  throw invalid("INVALID_ENDPOINT", `endpoint ${JSON.stringify(endpoint)} is not http://host:port, https://host:port or host:port`);
}

export function queryRequest(options: DocumentQueryOptions): QueryRequest {
  return create(QueryRequestSchema, { ...bounds(options), ...freshness(options), ...selectionOf(options) });
}

/** Returns the request for a single page, whose size is `limit`. */
function pageRequest(options: QueryPageOptions): QueryRequest {
  const { limit, pageToken = "" } = options;
  return {
    ...queryRequest(options),
    ...(limit !== undefined && { limit: uint("limit", limit, "INVALID_LIMIT") }),
    pageToken: text(pageToken, "pageToken", "INVALID_PAGE_TOKEN"),
  };
}

function pageEntries({ items }: RangeResponse | QueryResponse): Entry[] {
  return items.map((item) => new Entry(item));
}

function writeRoute(key: string | undefined): Route {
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

/** Returns the fields common to single-key writes. They are built once per call, so that retries share the request id. */
export function writeFields(key: string, options: DeleteOptions): { ifVersion?: bigint; requestId: string; comment?: string } {
  const { ifVersion } = options;
  const common = { requestId: idOf(options.requestId), ...commentOf(options) };
  if ("ifUnchanged" in options) {
    if (ifVersion !== undefined) {
      throw invalid("INVALID_OPTION", "ifUnchanged and ifVersion are both set; omit one");
    }
    return { ifVersion: entryVersion("ifUnchanged", key, options.ifUnchanged), ...common };
  }

  return { ...(ifVersion !== undefined && { ifVersion: version("ifVersion", ifVersion) }), ...common };
}

function freshness({ consistency }: ReadOptions): { consistency?: ConsistencyEnum } {
  if (consistency === undefined) {
    return {};
  }
  const known = CONSISTENCY[consistency];
  if (known === undefined) {
    throw invalid("INVALID_CONSISTENCY", `consistency is ${consistency}; allowed values are ${Object.keys(CONSISTENCY).join(", ")}`);
  }
  return { consistency: known };
}

function bounds({ prefix, start = "", end = "", reverse, keysOnly }: Omit<ScanOptions, "filter">) {
  return {
    startKey: text(start, "start", "INVALID_KEY"),
    endKey: text(end, "end", "INVALID_KEY"),
    ...(prefix !== undefined && { prefix: text(prefix, "prefix", "INVALID_KEY") }),
    reverse: reverse === true,
    keysOnly: keysOnly === true,
  };
}

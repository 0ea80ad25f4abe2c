// The client, the same in Node and in browsers; `node.ts` and `browser.ts` add the transport and the default endpoints.
//
// Arguments that protobuf could not carry (a key with half a surrogate pair, a ttl of 1.5) are refused here, in the words of the
// server. Everything else is for the server to judge.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import {
  BatchGetRequestSchema,
  BatchPutRequestSchema,
  Consistency as ConsistencyEnum,
  DeleteRangeRequestSchema,
  DeleteRequestSchema,
  GetRequestSchema,
  PutRequestSchema,
  RangeRequestSchema,
  type StatsResponse,
  type TxnRequest,
} from "../gen/kvstore/v1/kv_pb.js";
import { expiry, idOf, keyText, rawBytes, text, uint, valueText, version } from "./arguments.js";
import { Calls, SYSTEM_CLOCK, type CallOptions, type Channel, type Clock } from "./calls.js";
import { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import { jsonText } from "./json.js";
import { checkPrivate, type Token } from "./login.js";
import { checkOptions, isList, isPlainObject, SCHEMAS } from "./options.js";
import type { Router } from "./routing.js";
import { Scan } from "./scan.js";
import { Runs, Transaction } from "./transact.js";
import { someKey, txnRequest, txnResult, type TxnOptions, type TxnResult } from "./txn.js";
import { Watch, type Change, type WatchOptions } from "./watch.js";

export interface ClientOptions {
  /**
   * `http://host:port`, `https://host:port` or `host:port`; the port of a url may be left out. Default: `KVSTORE_ENDPOINTS` (comma separated), else
   * `http://127.0.0.1:9090`, and `https://127.0.0.1:9090` with a security directory; in browsers the page's origin.
   */
  endpoints?: string | readonly string[] | undefined;
  /**
   * Node: the directory with `ca.crt`, and with the caller's `token`, or `tls.crt` and `tls.key`.
   * Default: `KVSTORE_SECURITY_DIR`, else none.
   */
  security?: string | undefined;
  /** The caller's token, as for pages. It counts before that of `security`. */
  token?: string | undefined;
  /** Node: `grpc` (default, the gRPC port) or `grpc-web` (the HTTP port). Browsers always speak `grpc-web`. */
  transport?: "grpc" | "grpc-web" | undefined;
  /** Milliseconds for a call with all its retries. Default 5000. */
  timeoutMs?: number | undefined;
  /**
   * Node with `grpc`: true sends operations on one key straight to the node that leads its shard,
   * if the address in the cluster's ring can be reached. Default true. Never used with an own
   * `connect`, nor if only some endpoints are `https`.
   */
  routing?: boolean | undefined;
  /**
   * Opens the connection to an endpoint in place of `transport`: own certificates, interceptors,
   * proxies.
   */
  connect?: ((endpoint: string) => Channel) | undefined;
}

export interface WriteOptions extends CallOptions {
  /** The caller's own id of this write, 1 to 64 bytes. Default: a random one for each call, kept over its retries. */
  requestId?: string | undefined;
}

export interface DeleteOptions extends WriteOptions {
  /** Only if the key's version is this one; `0n`: only if the key is absent. Otherwise `version-mismatch`. */
  ifVersion?: bigint | undefined;
}

export interface PutOptions extends DeleteOptions {
  /** Seconds until the key expires, at least 1. Absent: it does not expire. */
  ttl?: number | undefined;
}

export interface BatchPutOptions extends WriteOptions {
  /** Seconds until every one of the keys expires, at least 1. Absent: they do not expire. */
  ttl?: number | undefined;
  /** Let each shard store its part by itself, which is faster for loading data. A failure may leave some parts stored. */
  perShard?: boolean | undefined;
}

/** Many keys with their values. An object's own members, or a map. */
export type Entries<T> = ReadonlyMap<string, T> | Readonly<Record<string, T>>;

/**
 * How fresh a read must be. Default `linearizable`. With `snapshot` all that is read is of one moment as well, over
 * all keys and pages. `lease` works only where the operator has switched leases on.
 */
export type Consistency = "linearizable" | "snapshot" | "stale" | "lease";

export interface ReadOptions extends CallOptions {
  consistency?: Consistency | undefined;
}

export interface ScanOptions extends ReadOptions {
  /** Only keys that begin with this text. */
  prefix?: string | undefined;
  /** First key. */
  start?: string | undefined;
  /** First key beyond the range. */
  end?: string | undefined;
  /** Most entries in all, at least 1. */
  limit?: number | undefined;
  /** From the last key to the first. */
  reverse?: boolean | undefined;
  /** Leave the values out. */
  keysOnly?: boolean | undefined;
}

export interface RangeOptions extends ScanOptions {
  /** Entries fetched at once, 1 to 10,000. Default: the server's, 1000. */
  pageSize?: number | undefined;
}

export interface DeleteRangeOptions extends CallOptions {
  /** Only keys that begin with this text. */
  prefix?: string | undefined;
  /** First key. */
  start?: string | undefined;
  /** First key beyond the range. Empty or `undefined` means no upper bound, so validate a computed value first. */
  end?: string | undefined;
  /** Has to be true if no bound is set: every key goes then. */
  all?: boolean | undefined;
}

/** Counts of the node that answered, in all and for each shard. */
export type Stats = Omit<StatsResponse, "$typeName" | "$unknown">;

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
    const list = (typeof given === "string" ? given.split(",") : given).map(endpointUrl);
    if (list.length === 0) {
      throw invalid("INVALID_ENDPOINT", "endpoints is empty; at least one is needed");
    }
    if (token !== undefined) {
      checkPrivate(token, list);
    }
    this.#calls = new Calls(list, options.connect ?? connect, options.timeoutMs ?? TIMEOUT_MS, clock);
    if (options.routing !== false && options.connect === undefined && list.every((url) => url.startsWith(this.#calls.scheme))) {
      this.#calls.router = route?.(this.#calls);
    }
  }

  /**
   * Stores `value` as JSON, and replaces the old value with its expiry. Returns the key's new
   * version.
   */
  async put(key: string, value: unknown, options: PutOptions = {}): Promise<bigint> {
    checkOptions("put", options, SCHEMAS.put);
    return this.#put(key, { case: "value", value: jsonText(value) }, options);
  }

  /** Stores text that is JSON already, byte for byte. */
  async putText(key: string, value: string, options: PutOptions = {}): Promise<bigint> {
    checkOptions("putText", options, SCHEMAS.put);
    return this.#put(key, { case: "value", value: valueText(value) }, options);
  }

  /** Stores any bytes. The array may be changed once this has returned its promise. */
  async putRaw(key: string, value: Uint8Array, options: PutOptions = {}): Promise<bigint> {
    checkOptions("putRaw", options, SCHEMAS.put);
    return this.#put(key, { case: "raw", value: rawBytes(value) }, options);
  }

  async #put(
    key: string,
    content: MessageInitShape<typeof PutRequestSchema>["content"] & object,
    options: PutOptions,
  ): Promise<bigint> {
    const request = create(PutRequestSchema, { key: keyText(key), content, ...conditions(options), ...expiry(options) });
    const answer = await this.#calls.run(true, options, (stub, call) => stub.put(request, call), key);
    return answer.version;
  }

  /** Reads one key; `undefined` when it is missing or has expired. */
  async get(key: string, options: ReadOptions = {}): Promise<Entry | undefined> {
    checkOptions("get", options, SCHEMAS.read);
    const request = create(GetRequestSchema, { key: keyText(key), ...freshness(options) });
    // Any node's copy is good enough.
    const routed = options.consistency === "stale" ? undefined : key;
    try {
      return new Entry(await this.#calls.run(false, options, (stub, call) => stub.get(request, call), routed));
    } catch (error) {
      if (error instanceof KvError && error.reason === "KEY_NOT_FOUND") {
        return undefined;
      }
      throw error;
    }
  }

  /** Removes one key. Returns whether it was there. */
  async delete(key: string, options: DeleteOptions = {}): Promise<boolean> {
    checkOptions("delete", options, SCHEMAS.delete);
    const request = create(DeleteRequestSchema, { key: keyText(key), ...conditions(options) });
    const answer = await this.#calls.run(true, options, (stub, call) => stub.delete(request, call), key);
    return answer.deleted;
  }

  /**
   * Removes the keys of a range that are there when the call begins. Returns how many. Keys that are written meanwhile stay.
   *
   * It is not one step: others may see a part of the keys gone. When time is over before the end it is an `outcome-unknown`, and a
   * repeat goes on with the rest. Keys that an attempt has removed before it failed are not counted.
   */
  async deleteRange(options: DeleteRangeOptions): Promise<number> {
    checkOptions("deleteRange", options, SCHEMAS.deleteRange);
    const { startKey, endKey, prefix } = bounds(options);
    const request = create(DeleteRangeRequestSchema, { startKey, endKey, ...(prefix !== undefined && { prefix }), all: options.all === true });
    const answer = await this.#calls.run(true, options, (stub, call) => stub.deleteRange(request, call));
    return Number(answer.deleted);
  }

  /**
   * Stores many values as JSON at one moment, or none of them. Returns how many were stored.
   */
  async batchPut(entries: Entries<unknown>, options: BatchPutOptions = {}): Promise<number> {
    checkOptions("batchPut", options, SCHEMAS.batchPut);
    return this.#batchPut(entries, jsonText, options);
  }

  /** As `batchPut`, of texts that are JSON already. */
  async batchPutText(entries: Entries<string>, options: BatchPutOptions = {}): Promise<number> {
    checkOptions("batchPutText", options, SCHEMAS.batchPut);
    return this.#batchPut(entries, valueText, options);
  }

  async #batchPut(entries: Entries<unknown>, encode: (value: unknown, name: string) => string, options: BatchPutOptions): Promise<number> {
    if (!(entries instanceof Map) && !isPlainObject(entries)) {
      throw invalid("INVALID_REQUEST", "entries must be an object or a Map; convert a list of pairs with new Map(pairs)");
    }
    const pairs = entries instanceof Map ? [...entries] : Object.entries(entries);
    const perShard = options.perShard ?? false;
    const request = create(BatchPutRequestSchema, { ...conditions(options), ...expiry(options), perShard });
    // `fromEntries` and not assignment, which would take the key `__proto__` for something else.
    request.entries = Object.fromEntries(pairs.map(([key, value]) => [keyText(key), encode(value, `entries[${JSON.stringify(key)}]`)]));
    const answer = await this.#calls.run(true, options, (stub, call) => stub.batchPut(request, call));
    return answer.count;
  }

  /** Reads many keys, in the order of `keys`; missing ones are left out. */
  async batchGet(keys: Iterable<string>, options: ReadOptions = {}): Promise<Entry[]> {
    checkOptions("batchGet", options, SCHEMAS.read);
    if (!isList(keys)) {
      throw invalid("INVALID_REQUEST", "keys must be a list of strings; use get for a single key");
    }
    const request = create(BatchGetRequestSchema, { keys: Array.from(keys, keyText), ...freshness(options) });
    const answer = await this.#calls.run(false, options, (stub, call) => stub.batchGet(request, call));
    return answer.items.map((item) => new Entry(item));
  }

  /**
   * Does everything in `do` if all conditions in `when` hold, else everything in `otherwise`, in one
   * step.
   */
  async txn(options: TxnOptions): Promise<TxnResult> {
    checkOptions("txn", options, SCHEMAS.txn);
    return this.#txn(txnRequest(options), options);
  }

  async #txn(request: TxnRequest, options: CallOptions): Promise<TxnResult> {
    return txnResult(await this.#calls.run(true, options, (stub, call) => stub.txn(request, call), someKey(request)));
  }

  /**
   * Runs `run` with a transaction, whose reads and writes count as one step. Returns what it returns.
   *
   * **The function may run several times**: again whenever others have changed a key that it read. So
   * it must do nothing else that counts. It sees its own writes. They are stored when it returns, and
   * not if it throws.
   *
   * `timeoutMs` is for all runs together. If others are faster until then, it is a
   * `version-mismatch`.
   */
  async transact<T>(run: (transaction: Transaction) => T | Promise<T>, options: CallOptions = {}): Promise<T> {
    checkOptions("transact", options, SCHEMAS.call);
    const runs = new Runs(this.#calls, options);
    const counts = async (request: TxnRequest | undefined): Promise<boolean> =>
      request === undefined || (await this.#txn(request, runs.left())).succeeded;
    for (; ; await runs.wait()) {
      const transaction = new Transaction((key) => this.get(key, runs.left()));
      let result: T;
      try {
        result = await run(transaction);
      } catch (error) {
        // The function may have seen one key before a change by others, and another key after it.
        if (transaction.failed || (await counts(transaction.ended(false)))) {
          throw error;
        }
        continue;
      }
      if (await counts(transaction.ended(true))) {
        return result;
      }
    }
  }

  /**
   * Iterates over the keys of a range, in order, and fetches pages as the loop goes. Each page is a
   * call with its own deadline and retries.
   */
  async *range(options: RangeOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("range", options, SCHEMAS.range);
    const request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options) });
    const { pageSize } = options;
    const pageMax = pageSize === undefined ? PAGE_SIZE : uint("pageSize", pageSize, "INVALID_LIMIT");
    let left = limitOf(options) ?? Infinity;
    do {
      // Without a limit a page is as large as the operator of the server has decided.
      if (pageSize !== undefined || left < PAGE_SIZE) {
        request.limit = Math.min(left, pageMax);
      }
      const page = await this.#calls.run(false, options, (stub, call) => stub.range(request, call));
      const items = page.items.slice(0, left);
      for (const item of items) {
        this.#calls.check(options.signal);
        yield new Entry(item);
      }
      left -= items.length;
      request.pageToken = page.nextPageToken;
    } while (left > 0 && request.pageToken !== "");
  }

  /**
   * Iterates over the keys of a range, in order, over one stream. Leaving the loop closes the
   * stream. A broken stream is resumed after its last key. `timeoutMs` is for the whole scan.
   * Without it the client's timeout bounds the wait for each entry. With consistency `snapshot` it
   * reads pages instead, whose moment outlives a connection.
   */
  async *scan(options: ScanOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("scan", options, SCHEMAS.scan);
    if (options.consistency === "snapshot") {
      return yield* this.range(options);
    }
    const limit = limitOf(options);
    const request = { ...bounds(options), ...freshness(options), ...(limit !== undefined && { limit: BigInt(limit) }) };
    const scan = new Scan(this.#calls, request, options);
    try {
      for (let item = await scan.next(); item !== undefined; item = await scan.next()) {
        yield new Entry(item);
      }
    } finally {
      await scan.close();
    }
  }

  /**
   * Tells changes of keys as they happen, without end: puts, deletes and expiries. A broken stream is
   * taken up where it broke, at another endpoint if need be. Leaving the loop closes it, and `signal`
   * ends it. An error that no retry helps ends the loop.
   */
  async *watch(options: WatchOptions = {}): AsyncGenerator<Change, void, undefined> {
    checkOptions("watch", options, SCHEMAS.watch);
    const watch = new Watch(this.#calls, options);
    try {
      for (;;) {
        for (const change of await watch.next()) {
          watch.check(); // Many changes may have come at once.
          yield change;
        }
      }
    } finally {
      await watch.close();
    }
  }

  /** Counts what is stored and what was done on the node that answers. */
  async stats(options: CallOptions = {}): Promise<Stats> {
    checkOptions("stats", options, SCHEMAS.call);
    return this.#calls.run(false, options, (stub, call) => stub.stats({}, call));
  }

  /**
   * Closes all connections and ends all waits. Running calls and loops fail, and later ones as
   * well.
   */
  close(): void {
    this.#calls.close();
  }
}

function endpointUrl(endpoint: string): string {
  const text = endpoint.trim();
  try {
    const { protocol, host, origin, href } = new URL(text.includes("://") ? text : `http://${text}`);
    // Other parts of a url, such as a path or a user, have no meaning here. A url keeps its port
    // only if it is not the scheme's default.
    if (/^https?:$/.test(protocol) && href === `${origin}/` && (text.includes("://") || /:\d+\/?$/.test(text))) {
      return `${protocol}//${host}`;
    }
  } catch {
    // Falls through to the refusal of other texts.
  }
  throw invalid("INVALID_ENDPOINT", `endpoint ${JSON.stringify(endpoint)} is not http://host:port, https://host:port or host:port`);
}

function limitOf({ limit }: ScanOptions): number | undefined {
  return limit === undefined ? undefined : uint("limit", limit, "INVALID_LIMIT", Number.MAX_SAFE_INTEGER);
}

/**
 * Returns the fields that every write has. They are made once for each call, so that its retries
 * are one write.
 */
function conditions({ ifVersion, requestId }: DeleteOptions): { ifVersion?: bigint; requestId: string } {
  return { ...(ifVersion !== undefined && { ifVersion: version("ifVersion", ifVersion) }), requestId: idOf(requestId) };
}

function freshness({ consistency }: ReadOptions): { consistency?: ConsistencyEnum } {
  if (consistency === undefined) {
    return {};
  }
  const known = CONSISTENCY[consistency];
  if (known === undefined) {
    throw invalid("INVALID_CONSISTENCY", `consistency is ${consistency}; known are ${Object.keys(CONSISTENCY).join(", ")}`);
  }
  return { consistency: known };
}

function bounds({ prefix, start = "", end = "", reverse, keysOnly }: ScanOptions) {
  return {
    startKey: text(start, "start", "INVALID_KEY"),
    endKey: text(end, "end", "INVALID_KEY"),
    ...(prefix !== undefined && { prefix: text(prefix, "prefix", "INVALID_KEY") }),
    reverse: reverse === true,
    keysOnly: keysOnly === true,
  };
}

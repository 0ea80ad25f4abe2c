// The client logic shared by Node and browsers. `node.ts` and `browser.ts` add the transport and the default endpoints.
//
// Arguments that protobuf cannot encode (a key with a lone surrogate, a ttl of 1.5) are rejected here, with the
// server's error reasons. The server validates everything else.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { BatchGetRequestSchema, BatchPutRequestSchema, DeleteRangeRequestSchema, type PutRequestSchema } from "../gen/kvstore/v1/kv_pb.js";
import { commentOf, expiry, idOf, keyText, leaseId, lifetime, pairsOf, pointerOf, queueName, rawBytes, touchTtl, ttlSeconds, uint, valueText } from "./arguments.js";
import { Cache, type CacheOptions } from "./cache.js";
import { Calls, HEDGED_WRITE, SYSTEM_CLOCK, type CallOptions, type Channel, type Clock, type Route } from "./calls.js";
import { pipelineCarrier } from "./carrier.js";
import type { BatchPutOptions, ClientOptions, CountOptions, DeleteOptions, DeleteRangeOptions, Entries, GetOptions } from "./client-options.js";
import type { ListFolderOptions, PatchOptions, PutOptions, RangeOptions, ReadOptions, ScanOptions, Stats } from "./client-options.js";
import type { TouchOptions, TransactOptions, WriteOptions } from "./client-options.js";
import type { JsonPatchOperation } from "./documents.js";
import { Entry } from "./entry.js";
import { invalid, undefinedOn } from "./errors.js";
import { jsonText } from "./json.js";
import { lastRead, markPartial } from "./last-read.js";
import { Lease, type GetLeaseOptions, type LeaseDetails, type LeaseInfo, type ListLeasesOptions } from "./lease.js";
import { Acquisition, Election, type Lock, type LockOptions } from "./lock.js";
import { checkPrivate, type Token } from "./login.js";
import { checkOptions, isList, rejectOptions, SCHEMAS } from "./options.js";
import { indexDefinition, indexInfo, indexName } from "./queries.js";
import type { CreateIndexOptions, CreatePatternIndexOptions, IndexInfo, QueryPage, QueryPlan } from "./queries.js";
import type { DocumentQueryOptions, QueryCountOptions, QueryPageOptions } from "./queries.js";
import { Ranges } from "./ranges.js";
import { awaitBuild } from "./readiness.js";
import { bounds, freshness, lowerBound, readRoute, writeFields, writeRoute } from "./requests.js";
import type { Router } from "./routing.js";
import { Runs } from "./runs.js";
import type { Slot } from "./sequences.js";
import { withOwnSignals } from "./signals.js";
import type { Transaction } from "./transact.js";
import { sendTxn, txnRequest, updatingTxnRequest, type EnqueueOptions, type TxnOptions, type TxnResult } from "./txn.js";
import { Watch, type Change, type FilteredChange, type FilteredWatchOptions, type WatchOptions } from "./watch.js";

/** The key of the method through which functions such as `keyHistory` and `jobQueues` share a client's connections. */
export const INTERNALS = Symbol.for("kvstore.internals");

const TIMEOUT_MS = 5_000;

/** The common part of `Client` for Node and `Client` for browsers. */
export abstract class BaseClient {
  readonly #calls: Calls;
  readonly #ranges: Ranges;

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
    const open = (endpoint: string): Channel => {
      const channel = options.connect ? adopt(options.connect(endpoint)) : connect(endpoint);
      return options.pipelining === false ? { ...channel, carrier: undefined } : channel;
    };
    this.#calls = new Calls(list, open, options.timeoutMs ?? TIMEOUT_MS, clock);
    this.#calls.hook = options.hook ?? undefined;
    this.#ranges = new Ranges(this.#calls);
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
    const previous = options.ifUnchanged;
    const text = (previous && lastRead(previous)?.reader?.encodeUntyped(key, value, previous)) ?? jsonText(value);
    return this.#put(key, { case: "value", value: typeof text === "string" ? text : await text }, options);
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
    const { ttl, keepTtl, lease } = lifetime(options);
    const slot = this.#slotFor(options);
    const { ifVersion, requestId, comment } = writeFields(key, options, slot);
    const request = { key: keyText(key), content, ttl, ifVersion, requestId, keepTtl, lease, comment, ifExists: options.ifExists === true };
    const answer = await this.#calls.write("put", request, options, writeRoute(key));
    this.#calls.slots.release(slot);
    return answer.version;
  }

  #slotFor({ requestId }: WriteOptions): Slot | undefined {
    return requestId === undefined ? this.#calls.slots.take() : undefined;
  }

  /** Reads one key; `undefined` when it is missing or has expired. */
  async get(key: string, options: GetOptions = {}): Promise<Entry | undefined> {
    checkOptions("get", options, SCHEMAS.get);
    const request = { key: keyText(key), consistency: freshness(options).consistency ?? 0, pointer: pointerOf(options).pointer };
    try {
      return markPartial(new Entry(await this.#calls.read("get", request, options, readRoute(key, options))), Boolean(options.pointer));
    } catch (error) {
      return undefinedOn("key-not-found")(error);
    }
  }

  /**
   * Sets a key's TTL in seconds, or removes it with `null`, and detaches the key from its lease. Returns the unchanged
   * version. Watchers receive no event. A missing key throws `key-not-found`.
   */
  async touch(key: string, ttl: number | null, options: TouchOptions = {}): Promise<bigint> {
    checkOptions("touch", options, SCHEMAS.touch);
    const request = { key: keyText(key), ...touchTtl(ttl), ...writeFields(key, options) };
    return (await this.#calls.write("touch", request, options, writeRoute(key))).version;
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
    return (await this.#calls.write("patch", request, options, writeRoute(key))).version;
  }

  /** Deletes one key. Returns whether it existed. */
  async delete(key: string, options: DeleteOptions = {}): Promise<boolean> {
    checkOptions("delete", options, SCHEMAS.delete);
    const slot = this.#slotFor(options);
    const request = { key: keyText(key), ...writeFields(key, options, slot) };
    const answer = await this.#calls.write("delete", request, options, writeRoute(key));
    this.#calls.slots.release(slot);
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
    const answer = await this.#calls.write("deleteRange", request, options, route);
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
    const answer = await this.#calls.write("batchPut", request, options, writeRoute(pairs[0]?.[0]));
    return answer.count;
  }

  /** Reads multiple keys. Entries are in the order of `keys`, and missing keys are omitted. */
  async batchGet(keys: Iterable<string>, options: ReadOptions = {}): Promise<Entry[]> {
    checkOptions("batchGet", options, SCHEMAS.read);
    if (!isList(keys)) {
      throw invalid("INVALID_REQUEST", "keys must be a list of strings; use get for a single key");
    }
    const request = create(BatchGetRequestSchema, { keys: Array.from(keys, keyText), ...freshness(options) });
    const answer = await this.#calls.read("batchGet", request, options, readRoute(request.keys[0], options));
    return answer.items.map((item) => new Entry(item));
  }

  /** Atomically runs `do` if all conditions in `when` hold, and `otherwise` if not. */
  async txn(options: TxnOptions): Promise<TxnResult> {
    checkOptions("txn", options, SCHEMAS.txn);
    return sendTxn(this.#calls, { ...(await updatingTxnRequest(options)), ...commentOf(options) }, options);
  }

  /**
   * Calls `run` in an optimistic transaction and returns its result. Its reads and writes are atomic.
   *
   * **The function may run several times**: it is rerun whenever another client has changed a key that it read, so it
   * must have no other side effects. It sees its own writes. They are committed when it returns, and discarded if it
   * throws. It must await every task that uses the transaction, which ends when the function returns.
   *
   * `timeoutMs` covers all runs. If conflicts persist until then, the call throws `version-mismatch`, and names
   * the contended keys.
   */
  async transact<T>(run: (transaction: Transaction) => T | Promise<T>, options: TransactOptions = {}): Promise<T> {
    checkOptions("transact", options, SCHEMAS.transact);
    return new Runs(this, this.#calls, options).untilCommitted(run);
  }

  /** Adds `value` to a queue as a JSON job, and returns the job's id. `jobQueues` has the methods that process jobs. */
  async enqueue(queue: string, value: unknown, options: EnqueueOptions = {}): Promise<string> {
    checkOptions("enqueue", options, SCHEMAS.enqueue);
    return this.enqueueText(queue, jsonText(value), options);
  }

  /** Like `enqueue`, but takes already encoded JSON text. */
  async enqueueText(queue: string, text: string, options: EnqueueOptions = {}): Promise<string> {
    checkOptions("enqueueText", options, SCHEMAS.enqueue);
    const { delay, maxDeliveries, backoff, requestId } = options;
    const request = txnRequest({ do: [{ enqueue: queueName(queue), text: valueText(text), delay, maxDeliveries, backoff }], requestId });
    return (await sendTxn(this.#calls, request, options)).results[0]?.id as string;
  }

  /**
   * Iterates over a key range in order, fetching pages on demand. Each page is a call with its own deadline and
   * retries. By default, later pages see later writes; `scan` reads one state of the store.
   */
  async *range(options: RangeOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("range", options, SCHEMAS.range);
    yield* this.#ranges.entries("range", options);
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
    yield* this.#ranges.scan(options);
  }

  /**
   * Like `range`, but lists one folder level. Keys that contain the delimiter after `prefix` are replaced by their
   * common prefix, a string that ends with the delimiter. Prefixes count towards `limit`, and `filter` applies only to
   * entries.
   */
  async *listFolder(options: ListFolderOptions = {}): AsyncGenerator<Entry | string, void, undefined> {
    checkOptions("listFolder", options, SCHEMAS.listFolder);
    yield* this.#ranges.folder(options);
  }

  /** Counts the keys that `range` would return. The server counts in pages, and `timeoutMs` applies to each page. */
  async count(options: CountOptions = {}): Promise<number> {
    checkOptions("count", options, SCHEMAS.count);
    return this.#ranges.count("range", options);
  }

  /** Like `range`, but can also order by fields and select an index. */
  async *query(options: DocumentQueryOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("query", options, SCHEMAS.query);
    yield* this.#ranges.entries("query", options);
  }

  /** Reads one page of a `query`, for example to serve one page of a web application. */
  async queryPage(options: QueryPageOptions = {}): Promise<QueryPage> {
    checkOptions("queryPage", options, SCHEMAS.queryPage);
    return this.#ranges.page(options);
  }

  /** Counts the entries that `query` would return. `timeoutMs` applies to each page. */
  async queryCount(options: QueryCountOptions = {}): Promise<number> {
    checkOptions("queryCount", options, SCHEMAS.queryCount);
    return this.#ranges.count("query", options);
  }

  /** Reads the first page of a `query`, and returns how the page was read. */
  async explain(options: DocumentQueryOptions = {}): Promise<QueryPlan> {
    checkOptions("explain", options, SCHEMAS.query);
    return this.#ranges.explain(options);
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

    const { index, warning } = await this.#calls.write("createIndex", request, options);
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
    return (await this.#calls.read("listIndexes", {}, options)).indexes.map(indexInfo);
  }

  /** Drops an index, or cancels its build. Returns whether the index existed. Needs the admin permission. */
  async dropIndex(name: string, options: CallOptions = {}): Promise<boolean> {
    checkOptions("dropIndex", options, SCHEMAS.call);
    const request = { name: indexName(name) };
    return (await this.#calls.write("dropIndex", request, options)).dropped;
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
    return (await this.#calls.write("grantLease", request, options, HEDGED_WRITE)).id;
  }

  /** Restarts the TTLs of leases. Returns the ids of the leases that have ended. */
  async renewLeases(ids: Iterable<bigint>, options: CallOptions = {}): Promise<bigint[]> {
    checkOptions("renewLeases", options, SCHEMAS.call);
    if (!isList(ids)) {
      throw invalid("INVALID_REQUEST", "ids must be a list of lease ids");
    }
    const request = { ids: Array.from(ids, leaseId) };
    return (await this.#calls.write("renewLeases", request, options, HEDGED_WRITE)).ended;
  }

  /** Ends a lease and deletes its keys. Returns false if the lease had already ended. */
  async revokeLease(id: bigint, options: CallOptions = {}): Promise<boolean> {
    checkOptions("revokeLease", options, SCHEMAS.call);
    const request = { id: leaseId(id) };
    return (await this.#calls.write("revokeLease", request, options, HEDGED_WRITE)).revoked;
  }

  /** Describes a lease. Returns `undefined` if the lease has ended. */
  async getLease(id: bigint, options: GetLeaseOptions = {}): Promise<LeaseDetails | undefined> {
    checkOptions("getLease", options, SCHEMAS.getLease);
    const request = { id: leaseId(id), keys: options.keys === true };
    return this.#calls.read("getLease", request, options).then(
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
      const page = await this.#calls.read("listLeases", request, options);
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
    return new Election(this, this.#calls, name);
  }

  /** Returns the storage and operation statistics of the responding node. */
  async stats(options: CallOptions = {}): Promise<Stats> {
    checkOptions("stats", options, SCHEMAS.call);
    return this.#calls.read("stats", {}, options);
  }

  /** Closes all connections. Running calls and loops fail, and so do later calls. Leases are left to expire. */
  close(): void {
    this.#calls.close();
  }
}

/** Completes the channel of a custom `connect`, whose transport may be unable to stream requests. */
function adopt(channel: Channel): Channel {
  return {
    transport: withOwnSignals(channel.transport),
    carrier: pipelineCarrier(channel.transport),
    fewConnections: channel.fewConnections === true,
    ...(channel.serves && { serves: channel.serves.bind(channel) }),
    close: () => channel.close?.(),
  };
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

// Optimistic read-write transactions, which `transact` passes to the caller's function.
//
// Each run of the function records the version of every key it reads and buffers its writes. One Txn call then
// validates the versions and commits the writes. On a conflict, nothing is written and the function runs again.

import { create } from "@bufbuild/protobuf";

import { ItemSchema, type AddOperation, type Operation as OperationMessage, type PutOperation, type TxnRequest } from "../gen/kvstore/v1/kv_pb.js";
import { claimText, lifetime, queueName } from "./arguments.js";
import { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import type { Claim } from "./job.js";
import { jsonText } from "./json.js";
import { lastRead } from "./last-read.js";
import { observed } from "./observed.js";
import { checkOptions, rejectOptions, SCHEMAS, typeName } from "./options.js";
import { operationMessage, summand, txnRequest, type Condition, type JobOptions, type Operation } from "./txn.js";

/**
 * The number of microtasks between the function's return and the commit. An abandoned task whose read has already
 * resolved continues within a few microtasks, and its next call then prevents the commit. A timer would delay every
 * transaction, by up to a minute in a background tab.
 */
const GRACE_MICROTASKS = 64;

const AWAIT_REMEDY = "await every task inside the function, with for...of or Promise.all instead of forEach(async ...)";

/** An asynchronous call of a transaction. A put or enqueue is asynchronous only if its schema is. */
interface PendingCall {
  readonly method: "get" | "put" | "enqueue";
  readonly key: string;
  awaited: boolean;
}

/** The lifetime of a put's key. At most one option may be set. */
export interface ExpiryOptions {
  /** Seconds until the key expires, rounded up. If absent, the key does not expire. */
  ttl?: number | undefined;
  /** Keep the key's current TTL or lease. If the key is missing, the write throws `key-not-found`. */
  keepTtl?: boolean | undefined;
  /** Attach the key to the lease with this id. If the lease has ended, the write throws `lease-not-found`. */
  lease?: bigint | undefined;
}

export interface AddOptions {
  /** Adds to the integer at this JSON Pointer, instead of the whole value. */
  pointer?: string | undefined;
  /** Seconds until the key expires, rounded up. It applies only if the add creates the key. */
  ttl?: number | undefined;
}

/** An optimistic read-write transaction. `transact` creates one for each run of its function. */
export class Transaction {
  readonly #read: (key: string) => Promise<Entry | undefined>;
  readonly #found = new Map<string, Entry | undefined>();
  /** The last put or delete of each key. */
  readonly #writes = new Map<string, OperationMessage>();
  /** The adds of each key, by pointer. No key has both adds and a write. */
  readonly #adds = new Map<string, Map<string | undefined, OperationMessage>>();
  /** The enqueue and finish operations, in order. */
  readonly #jobs: OperationMessage[] = [];
  /** The last entry that a get has returned for each key, into which a put merges its value. */
  readonly #previous = new Map<string, Entry | undefined>();
  /** The first error that prevents the commit. The function may have caught that of a read and treated the key as missing. */
  #failure: { readonly error: unknown } | undefined;
  readonly #pending = new Set<PendingCall>();
  #open = true;

  /** @internal */
  constructor(read: (key: string) => Promise<Entry | undefined>) {
    this.#read = read;
  }

  /**
   * Reads one key, or returns `undefined` if it does not exist. A value written by this transaction has version `0n`.
   */
  get(key: string): Promise<Entry | undefined> {
    const entry = this.untrackedGet(key, arguments[1]);
    return this.#writes.has(key) || this.#found.has(key) ? entry : this.track("get", key, entry);
  }

  /** @internal Records a call as pending until it settles. */
  track<T>(method: PendingCall["method"], key: string, result: Promise<T>): Promise<T> {
    if (!this.#open) {
      return result;
    }

    const call: PendingCall = { method, key, awaited: false };
    this.#pending.add(call);
    result.then(
      () => this.#pending.delete(call),
      (error: unknown) => {
        this.#pending.delete(call);
        if (method !== "get" && !call.awaited) {
          this.#failure ??= { error };
        }
      },
    );

    return observed(result, () => {
      call.awaited = true;
    });
  }

  /** @internal Reads a key for a caller that tracks the read. */
  async untrackedGet(key: string, extra?: unknown): Promise<Entry | undefined> {
    rejectOptions("Transaction.get", extra);
    this.#checkOpen(key);

    if (this.#adds.has(key)) {
      const error = invalid("INVALID_REQUEST", `cannot get ${JSON.stringify(key)} after an add, because only the server knows the sum; get the key first`);
      this.#failure ??= { error };
      throw error;
    }

    const written = this.#writes.get(key)?.kind;
    if (written !== undefined) {
      this.#previous.set(key, written.case === "put" ? entryOf(written.value) : undefined);
      return this.#previous.get(key);
    }
    if (!this.#found.has(key)) {
      const found = await this.#read(key).catch((error: unknown) => {
        this.#failure ??= { error };
        throw error;
      });
      // Two reads of one key may run concurrently. The function sees the first result, whose version is validated.
      if (!this.#found.has(key)) {
        this.#found.set(key, found);
        this.#previous.set(key, found);
      }
    }
    return this.#found.get(key);
  }

  /** Stores `value` as JSON on commit. If a schema has read the key, the members that the schema does not know are kept. */
  put(key: string, value: unknown, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.put", options, SCHEMAS.bufferedPut);
    const encode = (previous: Entry | undefined) => (previous && lastRead(previous)?.reader?.encodeUntyped(key, value, previous)) ?? jsonText(value);
    void this.update(key, encode, options);
  }

  /** @internal Buffers the text that `encode` returns for the entry that was read. Returns a promise only if `encode` does. */
  update(key: string, encode: (previous: Entry | undefined) => string | Promise<string>, options: ExpiryOptions): Promise<void> | undefined {
    this.#checkOpen(key);
    const text = encode(this.#previous.get(key));
    const write = (encoded: string): undefined => void this.#write(key, { put: key, text: encoded, ...this.#lifetime(key, options) });
    return typeof text === "string" ? write(text) : this.track("put", key, text.then(write));
  }

  /** Stores already encoded JSON text, byte for byte, on commit. */
  putText(key: string, text: string, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putText", options, SCHEMAS.bufferedPut);
    this.#replace(key, { put: key, text, ...this.#lifetime(key, options) });
  }

  /** Stores arbitrary bytes on commit. */
  putRaw(key: string, raw: Uint8Array, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putRaw", options, SCHEMAS.bufferedPut);
    this.#replace(key, { put: key, raw, ...this.#lifetime(key, options) });
  }

  /**
   * Adds `by` to a 64-bit integer on commit, where a missing key or member counts as 0. It reads nothing, so adds to a busy
   * key do not conflict. The transaction cannot get the key afterwards, and a later put or delete replaces the adds.
   */
  add(key: string, by: number | bigint = 1, options: AddOptions = {}): void {
    checkOptions("Transaction.add", options, SCHEMAS.bufferedAdd);
    this.#checkOpen(key);
    if (this.#writes.has(key)) {
      throw invalid("INVALID_REQUEST", `cannot add to ${JSON.stringify(key)} after a put or delete in the same transaction; put the sum instead`);
    }

    const { pointer, ttl } = options;
    const adds = this.#adds.get(key) ?? new Map<string | undefined, OperationMessage>();
    const earlier = adds.get(pointer)?.kind.value as AddOperation | undefined;
    adds.set(pointer, operationMessage({ add: key, by: summand(by) + (earlier?.by ?? 0n), pointer, ttl: earlier?.ttl ?? ttl }, "Transaction"));
    this.#adds.set(key, adds);
  }

  /** Deletes one key on commit. */
  delete(key: string): void {
    rejectOptions("Transaction.delete", arguments[1]);
    this.#replace(key, { delete: key });
  }

  /** Adds `value` to a queue as a JSON job on commit. The job has no id until then. */
  enqueue(queue: string, value: unknown, options: JobOptions = {}): void {
    checkOptions("Transaction.enqueue", options, SCHEMAS.bufferedEnqueue);
    this.enqueueText(queue, jsonText(value), options);
  }

  /** Like `enqueue`, but takes already encoded JSON text. */
  enqueueText(queue: string, text: string, options: JobOptions = {}): void {
    checkOptions("Transaction.enqueueText", options, SCHEMAS.bufferedEnqueue);
    this.#checkOpen(queue, "queue");
    const { delay, maxDeliveries, backoff } = options;
    this.#jobs.push(operationMessage({ enqueue: queueName(queue), text, delay, maxDeliveries, backoff }, "Transaction"));
  }

  /** Removes a claimed job on commit. If the claim has ended, `transact` throws `claim-lost` and writes nothing. */
  finish(job: Claim): void {
    rejectOptions("Transaction.finish", arguments[1]);
    const claim = claimText(job);
    this.#checkOpen(claim, "claim");
    this.#jobs.push(operationMessage({ finish: claim }, "Transaction"));
  }

  /** Only the last write of a key is sent, so `keepTtl` must carry the lifetime that an earlier write set. */
  #lifetime(key: string, { ttl, keepTtl, lease }: ExpiryOptions): ExpiryOptions {
    const earlier = this.#writes.get(key)?.kind;
    if (earlier === undefined || !keepTtl || ttl !== undefined || lease !== undefined) {
      return { ttl, keepTtl, lease };
    }
    if (earlier.case !== "put") {
      const message = `cannot keep the TTL of ${JSON.stringify(key)}, because the transaction has deleted the key`;
      throw new KvError("key-not-found", "NOT_FOUND", "KEY_NOT_FOUND", message);
    }
    return lifetime(earlier.value);
  }

  #write(key: string, operation: Operation): void {
    this.#checkOpen(key);
    this.#writes.set(key, operationMessage(operation, "Transaction"));
    this.#adds.delete(key);
  }

  /** Buffers a write that deliberately discards the document, so that a later put merges nothing. */
  #replace(key: string, operation: Operation): void {
    this.#write(key, operation);
    this.#previous.delete(key);
  }

  #checkOpen(name: string, noun = "key"): void {
    if (!this.#open) {
      const message = `${noun} ${JSON.stringify(name)} was used after its transaction function ended, so the call had no effect; ${AWAIT_REMEDY}`;
      const error = invalid("TRANSACTION_ENDED", message);
      this.#failure ??= { error };
      throw error;
    }
  }

  /** @internal Rejects all later calls. */
  close(): void {
    this.#open = false;
  }

  /** @internal Returns the commit request, or throws if the function has returned before its work was done. */
  async returned(result: unknown, guard: Condition | undefined): Promise<TxnRequest | undefined> {
    this.close();
    if (typeName(result).endsWith("Generator") && this.#found.size + this.#writes.size + this.#adds.size + this.#jobs.length === 0) {
      throw invalid("INVALID_REQUEST", "the transaction function is a generator, whose body did not run; use an async function");
    }

    const pending = [...this.#pending];
    for (let tick = 0; tick < GRACE_MICROTASKS; tick++) {
      await undefined;
    }

    const call = pending.find(({ method, awaited }) => awaited || method !== "get");
    if (call !== undefined) {
      const problem = `the transaction function returned while its ${call.method} of ${JSON.stringify(call.key)} was pending`;
      throw invalid("TRANSACTION_PENDING", `${problem}, so nothing was written; ${AWAIT_REMEDY}`);
    }
    return this.ended(true, guard);
  }

  /** @internal Whether an error prevents the commit. */
  get failed(): boolean {
    return this.#failure !== undefined;
  }

  /**
   * Returns the Txn request that validates the run's reads and, if the function succeeded (`well`), commits its writes.
   * Returns `undefined` if there is nothing to validate or write. A lock's `guard` is the last condition.
   *
   * @internal
   */
  ended(well: boolean, guard: Condition | undefined): TxnRequest | undefined {
    if (this.#failure !== undefined) {
      throw this.#failure.error;
    }
    const when = Array.from(this.#found, ([key, found]) => ({ key, version: found?.version ?? 0n }));
    const request = txnRequest({ when: guard === undefined ? when : [...when, guard] });
    request.operations = well ? [...this.#writes.values(), ...this.#adds.values().flatMap((adds) => adds.values()), ...this.#jobs] : [];
    // A single read is consistent without validation.
    return request.operations.length > 0 || when.length > 1 || (well && guard !== undefined) ? request : undefined;
  }
}

/** Returns the entry that a read sees for a buffered put. It has no version yet. */
function entryOf({ key, content, ttl, lease }: PutOperation): Entry {
  return new Entry(create(ItemSchema, { key, content, ...(ttl !== undefined && { ttl }), ...(lease !== undefined && { lease }) }));
}

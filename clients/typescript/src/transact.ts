// Optimistic read-write transactions, which `transact` passes to the caller's function.
//
// Each run of the function records the version of every key it reads and buffers its writes. One Txn call then
// validates the versions and commits the writes. On a conflict, nothing is written and the function runs again.

import { create } from "@bufbuild/protobuf";

import { ItemSchema, type Operation as OperationMessage, type PutOperation, type TxnRequest } from "../gen/kvstore/v1/kv_pb.js";
import { lifetime } from "./arguments.js";
import type { CallOptions, Calls } from "./calls.js";
import { Entry } from "./entry.js";
import { invalid, KvError } from "./errors.js";
import { observed } from "./observed.js";
import { checkOptions, rejectOptions, SCHEMAS, typeName } from "./options.js";
import { operationMessage, txnRequest, type Operation } from "./txn.js";

/**
 * Bounds for the random backoff between runs of the function. The bound doubles from the first value up to the second.
 */
const WAIT_FIRST_MS = 5;
const WAIT_MAX_MS = 500;

/**
 * The number of microtasks between the function's return and the commit. An abandoned task whose read has already
 * resolved continues within a few microtasks, and its next call then prevents the commit. A timer would delay every
 * transaction, by up to a minute in a background tab.
 */
const GRACE_MICROTASKS = 64;

const AWAIT_REMEDY = "await every task inside the function, with for...of or Promise.all instead of forEach(async ...)";

/** An asynchronous call of a transaction. A put is asynchronous only if its schema is. */
interface PendingCall {
  readonly method: "get" | "put";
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

/** An optimistic read-write transaction. `transact` creates one for each run of its function. */
export class Transaction {
  readonly #read: (key: string) => Promise<Entry | undefined>;
  readonly #found = new Map<string, Entry | undefined>();
  readonly #writes = new Map<string, OperationMessage>();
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
        if (method === "put" && !call.awaited) {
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

    const written = this.#writes.get(key)?.kind;
    if (written !== undefined) {
      return written.case === "put" ? entryOf(written.value) : undefined;
    }
    if (!this.#found.has(key)) {
      const found = await this.#read(key).catch((error: unknown) => {
        this.#failure ??= { error };
        throw error;
      });
      // Two reads of one key may run concurrently. The function sees the first result, whose version is validated.
      if (!this.#found.has(key)) {
        this.#found.set(key, found);
      }
    }
    return this.#found.get(key);
  }

  /** Stores `value` as JSON on commit. */
  put(key: string, value: unknown, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.put", options, SCHEMAS.bufferedPut);
    this.#write(key, { put: key, value, ...this.#lifetime(key, options) });
  }

  /** Stores already encoded JSON text, byte for byte, on commit. */
  putText(key: string, text: string, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putText", options, SCHEMAS.bufferedPut);
    this.#write(key, { put: key, text, ...this.#lifetime(key, options) });
  }

  /** Stores arbitrary bytes on commit. */
  putRaw(key: string, raw: Uint8Array, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putRaw", options, SCHEMAS.bufferedPut);
    this.#write(key, { put: key, raw, ...this.#lifetime(key, options) });
  }

  /** Deletes one key on commit. */
  delete(key: string): void {
    rejectOptions("Transaction.delete", arguments[1]);
    this.#write(key, { delete: key });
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
  }

  #checkOpen(key: string): void {
    if (!this.#open) {
      const message = `key ${JSON.stringify(key)} was used after its transaction function ended, so the call had no effect; ${AWAIT_REMEDY}`;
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
  async returned(result: unknown): Promise<TxnRequest | undefined> {
    this.close();
    if (typeName(result).endsWith("Generator") && this.#found.size + this.#writes.size === 0) {
      throw invalid("INVALID_REQUEST", "the transaction function is a generator, whose body did not run; use an async function");
    }

    const pending = [...this.#pending];
    for (let tick = 0; tick < GRACE_MICROTASKS; tick++) {
      await undefined;
    }

    const call = pending.find(({ method, awaited }) => awaited || method === "put");
    if (call !== undefined) {
      const problem = `the transaction function returned while its ${call.method} of ${JSON.stringify(call.key)} was pending`;
      throw invalid("TRANSACTION_PENDING", `${problem}, so nothing was written; ${AWAIT_REMEDY}`);
    }
    return this.ended(true);
  }

  /** @internal Whether an error prevents the commit. */
  get failed(): boolean {
    return this.#failure !== undefined;
  }

  /**
   * Returns the Txn request that validates the run's reads and, if the function succeeded (`well`), commits its writes.
   * Returns `undefined` if there is nothing to validate or write.
   *
   * @internal
   */
  ended(well: boolean): TxnRequest | undefined {
    if (this.#failure !== undefined) {
      throw this.#failure.error;
    }
    const when = Array.from(this.#found, ([key, found]) => ({ key, version: found?.version ?? 0n }));
    const request = txnRequest({ when });
    request.operations = well ? [...this.#writes.values()] : [];
    // A single read is consistent without validation.
    return request.operations.length > 0 || when.length > 1 ? request : undefined;
  }
}

/** Returns the entry that a read sees for a buffered put. It has no version yet. */
function entryOf({ key, content, ttl, lease }: PutOperation): Entry {
  return new Entry(create(ItemSchema, { key, content, ...(ttl !== undefined && { ttl }), ...(lease !== undefined && { lease }) }));
}

/** The runs of one function under one deadline. */
export class Runs {
  readonly #calls: Calls;
  readonly #signal: AbortSignal | undefined;
  readonly #headers: CallOptions["headers"];
  readonly #deadline: number;
  #windowMs = WAIT_FIRST_MS;

  constructor(calls: Calls, options: CallOptions) {
    this.#calls = calls;
    this.#signal = options.signal;
    this.#headers = options.headers;
    this.#deadline = calls.deadline(options);
  }

  /** Returns the options for the next call, with the remaining time as its timeout. */
  left(): CallOptions {
    const timeoutMs = this.#deadline - this.#calls.clock.now();
    if (timeoutMs <= 0) {
      throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", "the transaction timed out; nothing was written");
    }
    return { timeoutMs, signal: this.#signal, headers: this.#headers };
  }

  /** Waits before the next run, or throws if the deadline comes first. */
  async wait(): Promise<void> {
    const { clock } = this.#calls;
    const waitMs = clock.random() * this.#windowMs;
    this.#windowMs = Math.min(2 * this.#windowMs, WAIT_MAX_MS);
    if (clock.now() + waitMs >= this.#deadline) {
      const message = "the transaction kept conflicting with other writers until its deadline; nothing was written";
      throw new KvError("version-mismatch", "ABORTED", "VERSION_MISMATCH", message);
    }
    await this.#calls.sleep(waitMs, this.#signal);
  }
}

// Transactions that read before they write: what `transact` gives to the caller's function.
//
// A run of the function notes the version of each key that it reads, and keeps its writes back. Then
// one transaction of the server checks the versions and writes. If another writer was faster,
// nothing is written, and the function runs again.

import { create } from "@bufbuild/protobuf";

import { ItemSchema, type Operation as OperationMessage, type PutOperation, type TxnRequest } from "../gen/kvstore/v1/kv_pb.js";
import type { CallOptions, Calls } from "./calls.js";
import { Entry } from "./entry.js";
import { KvError } from "./errors.js";
import { checkOptions, isPlainObject, SCHEMAS } from "./options.js";
import { operationMessage, txnRequest, type Operation } from "./txn.js";

/** Upper bounds of the random wait before the function runs again. The first doubles up to the second. */
const WAIT_FIRST_MS = 5;
const WAIT_MAX_MS = 500;

/** Options of a put in a transaction. */
export interface ExpiryOptions {
  /** Seconds until the key expires, at least 1. Absent: it does not expire. */
  ttl?: number | undefined;
}

/** Reads and writes keys in one step. `transact` makes it, for one run of a function. */
export class Transaction {
  readonly #read: (key: string) => Promise<Entry | undefined>;
  readonly #found = new Map<string, Entry | undefined>();
  readonly #writes = new Map<string, OperationMessage>();
  /** The first read that failed. The function may have caught it, and taken the key for missing. */
  #failure: { readonly error: unknown } | undefined;

  /** @internal */
  constructor(read: (key: string) => Promise<Entry | undefined>) {
    this.#read = read;
  }

  /** Reads one key; `undefined` when it is missing. A value that this transaction has put has version `0n`. */
  async get(key: string): Promise<Entry | undefined> {
    rejectOptions("Transaction.get", arguments[1]);
    const written = this.#writes.get(key)?.kind;
    if (written !== undefined) {
      return written.case === "put" ? entryOf(written.value) : undefined;
    }
    if (!this.#found.has(key)) {
      const found = await this.#read(key).catch((error: unknown) => {
        this.#failure ??= { error };
        throw error;
      });
      // Two reads of one key may run side by side. The function sees the first, whose version is checked.
      if (!this.#found.has(key)) {
        this.#found.set(key, found);
      }
    }
    return this.#found.get(key);
  }

  /** Stores `value` as JSON when the transaction ends. */
  put(key: string, value: unknown, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.put", options, SCHEMAS.expiry);
    this.#write(key, { put: key, value, ttl: options.ttl });
  }

  /** Stores text that is JSON already, byte for byte, when the transaction ends. */
  putText(key: string, text: string, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putText", options, SCHEMAS.expiry);
    this.#write(key, { put: key, text, ttl: options.ttl });
  }

  /** Stores any bytes when the transaction ends. */
  putRaw(key: string, raw: Uint8Array, options: ExpiryOptions = {}): void {
    checkOptions("Transaction.putRaw", options, SCHEMAS.expiry);
    this.#write(key, { put: key, raw, ttl: options.ttl });
  }

  /** Removes one key when the transaction ends. */
  delete(key: string): void {
    rejectOptions("Transaction.delete", arguments[1]);
    this.#write(key, { delete: key });
  }

  #write(key: string, operation: Operation): void {
    this.#writes.set(key, operationMessage(operation, "Transaction"));
  }

  /** @internal Whether a read has failed. */
  get failed(): boolean {
    return this.#failure !== undefined;
  }

  /**
   * Returns the request that shows if the run counts: its reads were true at one moment. It writes
   * if the function ended `well`. `undefined`: there is nothing to show.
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
    // A single read is true by itself.
    return request.operations.length > 0 || when.length > 1 ? request : undefined;
  }
}

/** Rejects options for a method that has none. Other extra arguments are allowed, such as the index that `forEach` passes. */
function rejectOptions(method: string, extra: unknown): void {
  if (isPlainObject(extra)) {
    checkOptions(method, extra, SCHEMAS.none);
  }
}

/** A put as it will be read. It has no version yet. */
function entryOf({ key, content, ttl }: PutOperation): Entry {
  return new Entry(create(ItemSchema, { key, content, ...(ttl !== undefined && { ttl }) }));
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

  /** Returns the options of the next call, which has the rest of the time. */
  left(): CallOptions {
    const timeoutMs = this.#deadline - this.#calls.clock.now();
    if (timeoutMs <= 0) {
      throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", "the transaction did not end in time; nothing was written");
    }
    return { timeoutMs, signal: this.#signal, headers: this.#headers };
  }

  /** Waits before the next run, or throws if the deadline comes first. */
  async wait(): Promise<void> {
    const { clock } = this.#calls;
    const waitMs = clock.random() * this.#windowMs;
    this.#windowMs = Math.min(2 * this.#windowMs, WAIT_MAX_MS);
    if (clock.now() + waitMs >= this.#deadline) {
      const message = "others changed the keys of the transaction until its deadline; nothing was written";
      throw new KvError("version-mismatch", "ABORTED", "VERSION_MISMATCH", message);
    }
    await this.#calls.sleep(waitMs, this.#signal);
  }
}

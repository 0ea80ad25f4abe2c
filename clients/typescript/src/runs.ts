// Runs the function of `transact` until it commits, with one deadline and a random backoff after each conflict.

import type { TxnRequest } from "../gen/kvstore/v1/kv_pb.js";
import { commentOf } from "./arguments.js";
import type { CallOptions, Calls } from "./calls.js";
import type { TransactOptions } from "./client-options.js";
import type { BaseClient } from "./client.js";
import type { Entry } from "./entry.js";
import { KvError, lockLost } from "./errors.js";
import { Transaction } from "./transact.js";
import { sendTxn, type Condition } from "./txn.js";

/** Bounds for the random backoff between runs. The bound doubles from the first value up to the second. */
const WAIT_FIRST_MS = 5;
const WAIT_MAX_MS = 500;

const NAMED_KEYS_MAX = 5;

export class Runs {
  readonly #deadline: number;
  readonly #comment: { comment?: string };
  /** The number of conflicts on each key. */
  readonly #conflicts = new Map<string, number>();
  #windowMs = WAIT_FIRST_MS;

  /** `guard` is the condition of a lock that must be held at the commit. */
  constructor(
    private readonly client: BaseClient,
    private readonly calls: Calls,
    private readonly options: TransactOptions,
    private readonly guard?: Condition,
  ) {
    this.#deadline = calls.deadline(options);
    this.#comment = commentOf(options);
  }

  async untilCommitted<T>(run: (transaction: Transaction) => T | Promise<T>): Promise<T> {
    for (; ; await this.#wait()) {
      const transaction = new Transaction((key) => this.#read(key));
      let result: T;
      try {
        result = await run(transaction);
      } catch (error) {
        transaction.close();
        // The exception may result from inconsistent reads, so rethrow it only if the reads validate.
        if (transaction.failed || (await this.#commit(transaction.ended(false, this.guard)))) {
          throw error;
        }
        continue;
      }

      if (await this.#commit(await transaction.returned(result, this.guard))) {
        return result;
      }
    }
  }

  async #read(key: string): Promise<Entry | undefined> {
    try {
      return await this.client.get(key, this.#left());
    } catch (error) {
      throw error instanceof KvError && error.kind === "deadline-exceeded" && this.#conflicts.size > 0 ? this.#contention() : error;
    }
  }

  /** Returns false after a conflict. */
  async #commit(request: TxnRequest | undefined): Promise<boolean> {
    if (request === undefined) {
      return true;
    }

    // A request that only validates reads has no comment, which the server would reject.
    const commented = request.operations.length > 0 ? { ...request, ...this.#comment } : request;
    const { succeeded, failedConditions } = await sendTxn(this.calls, commented, this.#left());
    if (this.guard !== undefined && failedConditions.includes(request.conditions.length - 1)) {
      throw lockLost(this.guard.key, "so the transaction wrote nothing; acquire the lock again");
    }

    for (const { key } of failedConditions.flatMap((index) => request.conditions[index] ?? [])) {
      this.#conflicts.set(key, (this.#conflicts.get(key) ?? 0) + 1);
    }
    return succeeded;
  }

  /** Returns the options for the next call, with the remaining time as its timeout. */
  #left(): CallOptions {
    const timeoutMs = this.#deadline - this.calls.clock.now();
    if (timeoutMs > 0) {
      return { timeoutMs, signal: this.options.signal, headers: this.options.headers };
    }
    if (this.#conflicts.size > 0) {
      throw this.#contention();
    }
    throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", "the transaction timed out; nothing was written");
  }

  /** Waits before the next run, or throws if the deadline comes first. */
  async #wait(): Promise<void> {
    const { clock } = this.calls;
    const waitMs = clock.random() * this.#windowMs;
    this.#windowMs = Math.min(2 * this.#windowMs, WAIT_MAX_MS);
    if (clock.now() + waitMs >= this.#deadline) {
      throw this.#contention();
    }
    await this.calls.sleep(waitMs, this.options.signal);
  }

  #contention(): KvError {
    const keys = [...this.#conflicts].sort(([, a], [, b]) => b - a).slice(0, NAMED_KEYS_MAX).map(([key]) => key);
    const message =
      `the transaction kept conflicting with other writers of ${keys.map((key) => JSON.stringify(key)).join(", ")} until its deadline; ` +
      "nothing was written; use add for a busy counter, or raise timeoutMs";
    return new KvError("version-mismatch", "ABORTED", "VERSION_MISMATCH", message, keys[0] === undefined ? {} : { key: keys[0] });
  }
}

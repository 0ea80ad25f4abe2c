/// <reference lib="esnext.disposable" preserve="true" />
// Locks and leader elections. `clients/SPECIFICATION.md` specifies the protocol.

import { keyText, ttlSeconds } from "./arguments.js";
import { retryable, type CallOptions, type Calls } from "./calls.js";
import type { TransactOptions } from "./client-options.js";
import type { BaseClient } from "./client.js";
import type { Entry } from "./entry.js";
import { KvError, lockLost, undefinedOn } from "./errors.js";
import { jsonText } from "./json.js";
import { RETRY_MS, TIMER_MAX_MS, type Lease } from "./lease.js";
import { learnLockTtl } from "./lock-ttl.js";
import { checkOptions, SCHEMAS } from "./options.js";
import { Runs } from "./runs.js";
import { onAbort } from "./signals.js";
import type { Transaction } from "./transact.js";
import type { Condition } from "./txn.js";
import { Watch, type FilteredChange, type StartWatch } from "./watch.js";

/** A holder watches its key only after this time, so that short critical sections open no stream. */
const HOLDER_WATCH_DELAY_MS = 100;
/** The delay before a holder retries a watch that could not start. */
const HOLDER_WATCH_RETRY_MS = 2_000;
/** The timeout for revoking a lease that holds no lock. If the revocation fails, the lease expires. */
const CLEANUP_MS = 1_000;
/** How many of its earlier leases a waiter remembers. */
const ABANDONED_MAX = 64;

export interface CampaignOptions {
  /**
   * The seconds for which the lock outlasts a holder that has crashed or cannot reach the cluster. Defaults to ten of
   * the cluster's election timeouts, and at least 10.
   */
  ttl?: number | undefined;
  /** How long to wait before throwing `deadline-exceeded`. By default, only `tryLock` has a limit, the client's. */
  timeoutMs?: number | undefined;
  /** Cancels the acquisition. It has no effect once the lock is held. */
  signal?: AbortSignal | undefined;
}

export interface LockOptions extends CampaignOptions {
  /** Any JSON-serializable description of the holder. Defaults to `null`. */
  value?: unknown;
}

/** A held lock. Call `release`, or declare it with `await using`. */
export class Lock {
  readonly #client: BaseClient;
  readonly #calls: Calls;
  /** True once the application has released the lock, or `transact` has reported its loss. */
  #isSettled = false;
  /** A transaction condition that holds only while this lock is held. */
  readonly guard: Condition;

  /** @internal */
  constructor(
    client: BaseClient,
    calls: Calls,
    /** The lock's key. */
    readonly name: string,
    /** The fencing token, which is greater than that of every earlier holder. */
    readonly token: bigint,
    /** The lock's own lease. Stop working when its `signal` aborts. */
    readonly lease: Lease,
  ) {
    this.#client = client;
    this.#calls = calls;
    this.guard = { key: name, version: token };
  }

  /**
   * Like the client's `transact`, but commits only while this lock is held, even if the function only reads. Otherwise it
   * writes nothing, and throws `lock-lost`.
   */
  async transact<T>(run: (transaction: Transaction) => T | Promise<T>, options: TransactOptions = {}): Promise<T> {
    checkOptions("Lock.transact", options, SCHEMAS.transact);
    try {
      return await new Runs(this.#client, this.#calls, options, this.guard).untilCommitted(run);
    } catch (error) {
      this.#isSettled ||= error instanceof KvError && error.kind === "lock-lost" && error.metadata["key"] === this.name;
      throw error;
    }
  }

  /** Releases the lock if it is still held. After an error, the lock expires with its lease. */
  async release(options: CallOptions = {}): Promise<void> {
    checkOptions("Lock.release", options, SCHEMAS.call);
    this.#isSettled = true;
    await this.#delete(options);
  }

  /**
   * For `await using`. Throws `lock-lost` if the lock did not last until now, because another holder may have run. It does
   * not repeat that error from `transact`, which would then be wrapped in a SuppressedError.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    const wasSettled = this.#isSettled;
    const { mayHaveEnded } = this.lease;
    this.#isSettled = true;

    const wasHeld = (await this.#delete({}).catch(() => undefined)) ?? !mayHaveEnded;
    if (!wasHeld && !wasSettled) {
      throw lockLost(this.name, "so another holder may have run during the block; use lock.transact for writes, or a longer ttl");
    }
  }

  /** Returns whether the key was still this holder's, or `undefined` if the lease or the client is already closed. */
  async #delete(options: CallOptions): Promise<boolean | undefined> {
    if (!this.lease.open) {
      return undefined;
    }

    this.lease.stop("was closed, because its lock was released");
    try {
      return (await this.#client.delete(this.name, { ...options, ifVersion: this.token }).catch(undefinedOn("version-mismatch"))) !== undefined;
    } finally {
      await discard(this.lease);
    }
  }
}

/** The lock that an election's leader holds. */
export class Leadership extends Lock {
  /** Releases the lock, so that another candidate becomes the leader. */
  resign(options: CallOptions = {}): Promise<void> {
    return this.release(options);
  }

  /** For `await using`. It throws nothing, because a leader usually runs until its lease is lost. */
  override async [Symbol.asyncDispose](): Promise<void> {
    await this.release().catch(() => undefined);
  }
}

/** A leader election on one key. */
export class Election {
  readonly #client: BaseClient;
  readonly #calls: Calls;
  /** The election's key. */
  readonly name: string;

  /** @internal */
  constructor(client: BaseClient, calls: Calls, name: string) {
    this.#client = client;
    this.#calls = calls;
    this.name = keyText(name);
  }

  /** Waits to become the leader, like `lock`, and publishes `value`, such as an address. */
  async campaign(value: unknown, options: CampaignOptions = {}): Promise<Leadership> {
    checkOptions("Election.campaign", options, SCHEMAS.campaign);
    const { name, token, lease } = await this.#client.lock(this.name, { ...options, value });
    return new Leadership(this.#client, this.#calls, name, token, lease);
  }

  /** Returns the leader's entry, whose version is its fencing token, or `undefined` if there is no leader. */
  async leader(options: CallOptions = {}): Promise<Entry | undefined> {
    checkOptions("Election.leader", options, SCHEMAS.call);
    return this.#client.get(this.name, options);
  }

  /** Yields the current result of `leader`, and then each change. */
  async *observe(options: Pick<CallOptions, "signal"> = {}): AsyncGenerator<Entry | undefined, void, undefined> {
    checkOptions("Election.observe", options, SCHEMAS.observe);
    yield* holders((watched) => this.#client.watch(watched), this.name, options.signal);
  }
}

/** One call that acquires a lock. */
export class Acquisition {
  readonly #name: string;
  readonly #text: string;
  readonly #ttl: number | undefined;
  readonly #begun: number;
  /** Aborts when the caller cancels or the timeout of a waiting acquisition expires. */
  readonly #stop = new AbortController();
  /** True once a lease was granted. */
  #established = false;
  /** The number of attempts that timed out before the first grant. */
  #timeouts = 0;
  #warned = false;
  /** The earlier leases of this call, whose revocation may have failed. */
  #abandoned: bigint[] = [];

  constructor(
    private readonly client: BaseClient,
    private readonly calls: Calls,
    private readonly watch: StartWatch,
    name: string,
    private readonly options: LockOptions,
  ) {
    this.#name = keyText(name);
    this.#text = jsonText(options.value ?? null);
    this.#ttl = options.ttl == null ? undefined : ttlSeconds(options.ttl);
    this.#begun = calls.clock.now();
  }

  /** Acquires the lock if it is free. */
  async once(): Promise<Lock | undefined> {
    const deadline = this.calls.deadline(this.options);
    const rest = (): CallOptions => ({ signal: this.options.signal, timeoutMs: Math.max(deadline - this.calls.clock.now(), 1) });
    return this.#withLease(rest(), (lease) => this.#put(lease, rest())).catch(undefinedOn("version-mismatch"));
  }

  /** Waits for the lock, and restarts with a new lease after transient errors. */
  async wait(): Promise<Lock> {
    const { calls, options } = this;
    const { signal } = this.#stop;
    calls.check(options.signal);
    if (options.timeoutMs !== undefined) {
      void this.#stopAt(calls.deadline(options));
    }
    const stop = (): void => this.#stop.abort();
    const forgetSignal = onAbort(options.signal, stop);
    try {
      for (; ; await calls.sleep(RETRY_MS, signal)) {
        try {
          return await this.#withLease({ signal }, (lease) => this.#compete(lease));
        } catch (error) {
          calls.check(options.signal);
          if (signal.aborted) {
            throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", `timed out waiting for lock ${JSON.stringify(this.#name)}`);
          }
          if (!isTransient(error) || !(this.#established || this.#retriesFirstGrant(error))) {
            throw error;
          }
        }
      }
    } finally {
      forgetSignal();
      stop();
    }
  }

  /** Records a failure before the first grant. These retries are limited, so that wrong endpoints cause an error. */
  #retriesFirstGrant({ code, reason }: KvError): boolean {
    const { endpoints, lockTtl, clock } = this.calls;
    const timedOut = code === "DEADLINE_EXCEEDED";
    if (timedOut && ++this.#timeouts < endpoints) {
      return true;
    }

    // A cluster that has responded to GetRing may be in an election, which the default TTL outlasts.
    const reachable = timedOut || reason !== "";
    return reachable && lockTtl > 0 && clock.now() - this.#begun < 1000 * lockTtl;
  }

  async #stopAt(deadline: number): Promise<void> {
    const { calls } = this;
    const { signal } = this.#stop;
    for (let leftMs: number; !signal.aborted && !calls.closed && (leftMs = deadline - calls.clock.now()) > 0; ) {
      await calls.sleep(Math.min(leftMs, TIMER_MAX_MS), signal);
    }
    this.#stop.abort();
  }

  /** Grants a lease, and closes it again unless `acquire` returns a fencing token while the lease is alive. */
  async #withLease(options: CallOptions, acquire: (lease: Lease) => Promise<bigint>): Promise<Lock> {
    const rest = await learnLockTtl(this.calls, options);
    const lease = await this.client.lease(this.#ttl ?? this.calls.lockTtl, rest);
    this.#established = true;
    try {
      const token = await acquire(lease);
      lease.signal.throwIfAborted();
      if (!this.calls.fewConnections) {
        void this.#watchRevocation(lease, token);
      }
      return new Lock(this.client, this.calls, this.#name, token, lease);
    } catch (error) {
      // The put may have been applied, or may still arrive. Ending the lease covers both cases.
      await discard(lease);
      this.#abandoned = [...this.#abandoned, lease.id].slice(-ABANDONED_MAX);
      throw error;
    }
  }

  /**
   * Renews the lease early whenever the key is not this holder's, so that a revocation is signalled promptly. If watches
   * are disabled or denied, the next regular renewal detects the revocation.
   */
  async #watchRevocation(lease: Lease, token: bigint): Promise<void> {
    const { signal } = lease;
    await this.calls.sleep(HOLDER_WATCH_DELAY_MS, signal);

    while (!lease.lost) {
      try {
        for await (const holder of holders(this.watch, this.#name, signal)) {
          if (holder?.version !== token) {
            lease.renewEarly();
          }
        }
      } catch (error) {
        if (lease.lost || !isTransient(error)) {
          return;
        }
      }
      await this.calls.sleep(HOLDER_WATCH_RETRY_MS, signal);
    }
  }

  /** Tries to create the key whenever it is absent. Returns the fencing token. */
  async #compete(lease: Lease): Promise<bigint> {
    const { signal } = this.#stop;
    const state = new LockState();
    const lost = (error: unknown): undefined => {
      if (!(error instanceof KvError) || error.kind !== "version-mismatch") {
        throw error;
      }
      state.knownVersion = BigInt(error.metadata["actual"] ?? 0);
    };
    const race = () => this.#put(lease, { signal }).catch(lost);

    let token = await race();
    if (token !== undefined) {
      return token;
    }

    // The watch stays open after a lost race, so that the waiter keeps its place in the node's queue.
    const watch = new Watch(this.calls, { keys: [this.#name], state: true, progress: true, signal }, this.options.timeoutMs, true);
    try {
      while (token === undefined) {
        if (state.apply(await watch.next())) {
          token = await (state.holder === undefined ? race() : this.#inspect(state.holder, lease));
        }
      }
      return token;
    } finally {
      await watch.close();
    }
  }

  /** Returns the fencing token if the holder is this waiter, because a delayed attempt of its put was applied. */
  async #inspect(holder: Entry, lease: Lease): Promise<bigint | undefined> {
    if (holder.lease === lease.id) {
      return holder.version;
    }

    if (holder.lease !== undefined && this.#abandoned.includes(holder.lease)) {
      // An abandoned put was applied, and would block all waiters until its lease expires.
      await this.client.revokeLease(holder.lease, { signal: this.#stop.signal });
    }
    if (holder.lease === undefined && holder.ttl === undefined && !this.#warned) {
      this.#warned = true;
      console.warn(`kvstore: the key of lock ${JSON.stringify(this.#name)} has no lease, so it will not expire; delete it or use another name`);
    }
    return undefined;
  }

  async #put(lease: Lease, options: CallOptions): Promise<bigint> {
    lease.signal.throwIfAborted();
    return this.client.putText(this.#name, this.#text, { ...options, ifVersion: 0n, lease: lease.id });
  }
}

/** The state of a lock's key, according to a watch with `state` and `progress`. */
class LockState {
  /** `undefined` if the lock is free. */
  holder: Entry | undefined;
  /** The version of the holder that has won the waiter's last race. Earlier changes are stale. */
  knownVersion = 0n;
  #isComplete = false;
  /** True if a state or a change has not been reported yet. */
  #isNew = true;

  /**
   * Returns true if the state is complete, and has changed since this method last returned true. A release counts even
   * if the lock seemed free, because a queued watch skips the changes in between.
   */
  apply(changes: readonly FilteredChange[]): boolean {
    for (const change of changes) {
      if (change.kind === "progress") {
        this.#isComplete = true;
        continue;
      }

      this.holder = change.kind === "put" ? change.entry : undefined;
      this.#isNew = !("version" in change) || change.version >= this.knownVersion;
      if (change.kind === "reset") {
        this.#isComplete = false;
        this.knownVersion = 0n;
      }
    }

    const hasChanged = this.#isComplete && this.#isNew;
    this.#isNew &&= !hasChanged;
    return hasChanged;
  }
}

/** Yields the successive entries of a lock's key, and `undefined` whenever the lock becomes free. */
async function* holders(watch: StartWatch, name: string, signal?: AbortSignal): AsyncGenerator<Entry | undefined, void, undefined> {
  const state = new LockState();
  let reported: bigint | undefined;
  for await (const change of watch({ keys: [name], state: true, progress: true, signal })) {
    if (state.apply([change]) && (state.holder?.version ?? 0n) !== reported) {
      reported = state.holder?.version ?? 0n;
      yield state.holder;
    }
  }
}

function isTransient(error: unknown): error is KvError {
  return error instanceof KvError && (retryable(error) || error.kind === "deadline-exceeded" || error.kind === "lease-not-found");
}

async function discard(lease: Lease): Promise<void> {
  await lease.close({ timeoutMs: CLEANUP_MS }).catch(() => undefined);
}

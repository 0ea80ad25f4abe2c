/// <reference lib="esnext.disposable" preserve="true" />
// A prefix cache: an in-memory copy of a prefix that a watch keeps current. See `clients/SPECIFICATION.md`.

import { keyText, text } from "./arguments.js";
import type { Calls } from "./calls.js";
import { compareKeys, type FieldTest } from "./documents.js";
import type { Entry } from "./entry.js";
import { cancelled, invalid, KvError } from "./errors.js";
import { TIMER_MAX_MS } from "./lease.js";
import { onAbort } from "./signals.js";
import { time } from "./time.js";
import type { FilteredChange, StartWatch } from "./watch.js";

export interface CacheOptions<E extends Entry = Entry> {
  /** Caches only the documents that pass all of these tests. */
  filter?: readonly FieldTest[] | undefined;
  /** The maximum number of entries. Defaults to 100,000. */
  maxKeys?: number | undefined;
  /** The maximum total size of the keys and values. Defaults to 64 MiB. */
  maxBytes?: number | undefined;
  /**
   * Called for each change after the initial state, once the cache has applied all changes that arrived with it. The
   * cache awaits the result before it continues, and fails with the reason CALLBACK_FAILED if the callback throws.
   */
  onChange?: ((key: string, previous: E | undefined, current: E | undefined) => unknown) | undefined;
  /** The time limit in milliseconds for loading the initial state. Defaults to the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
  /** Cancels loading. It has no effect on a loaded cache. */
  signal?: AbortSignal | undefined;
}

/** An internal option that converts each entry before it is cached. The ESM and CommonJS builds share the symbol. */
export const DECODER = Symbol.for("kvstore.cache.decoder");

export interface Decoder {
  readonly decode: (entry: Entry) => Promise<Entry>;
  readonly onInvalid: ((error: KvError) => unknown) | undefined;
}

type InternalOptions = CacheOptions & { [DECODER]?: Decoder };

type Bound = "maxKeys" | "maxBytes";

const UTF8 = new TextEncoder();

/**
 * An eventually consistent copy of the keys under a prefix. During an outage, it serves its last state; see `ageMs`.
 * Reads throw after a non-retryable error, and once the cache or its client is closed. Until then, the cache keeps a
 * Node process running.
 */
export class Cache<E extends Entry = Entry> {
  readonly #calls: Calls;
  readonly #prefix: string;
  readonly #bounds: Readonly<Record<Bound, number>>;
  readonly #onChange: CacheOptions["onChange"];
  readonly #decoder: Decoder | undefined;
  /** Ends the watch. Its reason is the error that reads throw. */
  readonly #end = new AbortController();
  #visible = new Map<string, Entry>();
  /** Receives the changes. It is the same map as `#visible`, except while a state is loading. */
  #latest = new Map<string, Entry>();
  #latestBytes = 0;
  /** The changes since the last progress event, which may be only a part of a transaction. */
  #pending: [string, Entry | undefined][] = [];
  #progressTime = 0;
  #loaded = false;

  private constructor(calls: Calls, prefix: string, options: InternalOptions) {
    const { maxKeys = 100_000, maxBytes = 64 << 20 } = options;
    this.#onChange = options.onChange;
    this.#decoder = options[DECODER];
    this.#calls = calls;
    this.#prefix = text(prefix, "the prefix", "INVALID_KEY");
    this.#bounds = { maxKeys, maxBytes };
    for (const [name, bound] of Object.entries(this.#bounds)) {
      if (!Number.isInteger(bound) || bound < 1) {
        throw invalid("INVALID_OPTION", `cache: ${name} is ${bound}; it must be a whole number of at least 1`);
      }
    }
  }

  /** @internal Starts the watch, and resolves when the initial state is complete. */
  static async load(watch: StartWatch, calls: Calls, prefix: string, options: CacheOptions): Promise<Cache> {
    const { filter, signal } = options;
    const cache = new Cache(calls, prefix, options);
    const timeoutMs = Math.round(calls.deadline(options) - calls.clock.now());
    calls.check(signal);
    const timeOut = (): void => {
      const message = `the cache of ${JSON.stringify(prefix)} did not load within ${timeoutMs} ms; a large prefix needs a longer timeoutMs`;
      cache.#fail(new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", message));
    };
    const cancel = (): void => signal && cache.#fail(cancelled(signal, false));
    const forgetSignal = onAbort(signal, cancel);
    const timer = time.setTimeout(timeOut, Math.min(timeoutMs, TIMER_MAX_MS));
    const changes = watch({ prefix: prefix || undefined, filter, state: true, progress: true, signal: cache.#end.signal }, options.timeoutMs);
    await new Promise<void>((resolve) => {
      // Let the aborted watch fail over first, so that an immediate retry uses the next endpoint.
      cache.#end.signal.addEventListener("abort", () => time.setTimeout(resolve, 0));
      void cache.#follow(changes, resolve);
    });
    time.clearTimeout(timer);
    forgetSignal();
    cache.#read();
    return cache;
  }

  /**
   * Returns the entry, or `undefined` if the key is missing or fails the filter. `key` includes the prefix. Readers
   * share entries, so do not modify `raw`.
   */
  get(key: string): E | undefined {
    if (!keyText(key).startsWith(this.#prefix)) {
      throw invalid("INVALID_KEY", `key ${JSON.stringify(key)} is outside the cached prefix ${JSON.stringify(this.#prefix)}`);
    }
    return this.#read().get(key);
  }

  /** Returns a new array of all entries, in key order. */
  entries(): E[] {
    return [...this.#read().values()].sort((a, b) => compareKeys(a.key, b.key));
  }

  /** The number of entries. */
  get size(): number {
    return this.#read().size;
  }

  /** Milliseconds since the cache was last known to be current. It stays below about 30 s while the watch is healthy. */
  get ageMs(): number {
    return this.#calls.clock.now() - this.#progressTime;
  }

  /** Ends the watch and drops the entries. */
  close(): void {
    this.#fail(new KvError("other", "CANCELLED", "", "the cache is closed"));
  }

  /** For `using`. */
  [Symbol.dispose](): void {
    this.close();
  }

  #read(): Map<string, E> {
    this.#calls.check(undefined);
    this.#end.signal.throwIfAborted();
    return this.#visible as Map<string, E>;
  }

  #fail(error: unknown): void {
    this.#end.abort(error);
    this.#visible.clear();
    this.#latest.clear();
  }

  async #follow(changes: AsyncIterable<FilteredChange>, ready: () => void): Promise<void> {
    try {
      for await (const change of changes) {
        if ("key" in change) {
          await this.#receive(change.key, change.kind === "put" ? change.entry : undefined);
        } else if (change.kind === "reset") {
          this.#pending = [];
          this.#latest = new Map();
          this.#latestBytes = 0;
        } else {
          await this.#publish();
          ready();
        }
      }
    } catch (error) {
      // An application that relies on the callback may never read the cache, and so never see the error.
      const closed = this.#end.signal.aborted || (error instanceof KvError && error.code === "CANCELLED");
      if (this.#onChange && this.#loaded && !closed) {
        console.warn(`kvstore: the cache of ${JSON.stringify(this.#prefix)} has stopped`, error);
      }
      this.#fail(error);
    }
  }

  async #receive(key: string, received: Entry | undefined): Promise<void> {
    const entry = received && this.#decoder ? await this.#decode(received, this.#decoder) : received;
    const isIgnored = received !== undefined && entry === undefined;

    if (this.#latest !== this.#visible) {
      // After a reset, the last valid entry is still in the visible state.
      this.#update(key, isIgnored ? (this.#latest.get(key) ?? this.#visible.get(key)) : entry);
      this.#checkBounds();
    } else if (!isIgnored) {
      this.#pending.push([key, entry]);
    }
  }

  /** Returns the entry that the cache should have for a put, or `undefined` after it has reported an invalid value. */
  async #decode(entry: Entry, { decode, onInvalid }: Decoder): Promise<Entry | undefined> {
    try {
      return await decode(entry);
    } catch (error) {
      if (onInvalid) {
        await callback("onInvalid", entry.key, () => onInvalid(error as KvError));
      } else {
        console.warn(`kvstore: the cache of ${JSON.stringify(this.#prefix)} ignores an invalid value`, error);
      }
      return undefined;
    }
  }

  /** Returns the key's previous entry. */
  #update(key: string, entry: Entry | undefined): Entry | undefined {
    const previous = this.#latest.get(key);
    this.#latestBytes += sizeOf(entry) - sizeOf(previous);

    if (entry === undefined) {
      this.#latest.delete(key);
    } else {
      this.#latest.set(key, entry);
    }
    return previous;
  }

  /** Makes the pending changes or the loaded state visible, and then reports the changes. */
  async #publish(): Promise<void> {
    const applied = this.#pending.splice(0).map(([key, entry]) => [key, this.#update(key, entry), entry] as const);
    this.#checkBounds();

    const previous = this.#visible;
    this.#visible = this.#latest;
    this.#progressTime = this.#calls.clock.now();

    for (const [key, before, after] of applied) {
      await this.#notify(key, before, after);
    }
    if (this.#onChange && this.#loaded && previous !== this.#latest) {
      const keys = new Set([...previous.keys(), ...this.#latest.keys()]);
      for (const key of [...keys].sort(compareKeys)) {
        await this.#notify(key, previous.get(key), this.#latest.get(key));
      }
    }
    this.#loaded = true;
  }

  async #notify(key: string, previous: Entry | undefined, current: Entry | undefined): Promise<void> {
    const onChange = this.#onChange;
    if (!onChange || isSame(previous, current)) {
      return;
    }

    this.#read(); // Throws if an earlier call has closed the cache.
    await callback("onChange", key, () => onChange.call(this, key, previous, current));
  }

  #checkBounds(): void {
    this.#checkBound("maxBytes", this.#latestBytes);
    this.#checkBound("maxKeys", this.#latest.size);
  }

  #checkBound(name: Bound, size: number): void {
    if (size > this.#bounds[name]) {
      const message =
        `the cache of ${JSON.stringify(this.#prefix)} needs a ${name} of at least ${size}, but it is ${this.#bounds[name]}; ` +
        "raise it, or use a longer prefix or a filter";
      throw new KvError("other", "OUT_OF_RANGE", "CACHE_TOO_LARGE", message);
    }
  }
}

async function callback(name: string, key: string, call: () => unknown): Promise<void> {
  try {
    await call();
  } catch (cause) {
    const message = `${name} failed for key ${JSON.stringify(key)}: ${String(cause)}; catch errors in the callback, and open a new cache`;
    throw new KvError("other", "UNKNOWN", "CALLBACK_FAILED", message, { key }, { cause });
  }
}

/** Also compares the values, because a cluster that was restored from a backup may reuse a version. */
function isSame(a: Entry | undefined, b: Entry | undefined): boolean {
  return a?.version === b?.version && a?.text === b?.text && a?.raw?.join() === b?.raw?.join();
}

function sizeOf(entry: Entry | undefined): number {
  return entry === undefined ? 0 : UTF8.encode(entry.key).length + (entry.raw ?? UTF8.encode(entry.text)).length;
}

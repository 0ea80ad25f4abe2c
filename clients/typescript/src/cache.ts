/// <reference lib="esnext.disposable" preserve="true" />
// A prefix cache: an in-memory copy of a prefix that a watch keeps current. See `clients/SPECIFICATION.md`.

import { keyText, text } from "./arguments.js";
import type { Calls } from "./calls.js";
import { compareKeys, type FieldTest } from "./documents.js";
import type { Entry } from "./entry.js";
import { cancelled, invalid, KvError } from "./errors.js";
import { TIMER_MAX_MS } from "./lease.js";
import { applyChange, type FilteredChange, type StartWatch } from "./watch.js";

export interface CacheOptions {
  /** Caches only the documents that pass all of these tests. */
  filter?: readonly FieldTest[] | undefined;
  /** The maximum number of entries. Defaults to 100,000. */
  maxKeys?: number | undefined;
  /** The maximum total size of the keys and values. Defaults to 64 MiB. */
  maxBytes?: number | undefined;
  /** The time limit in milliseconds for loading the initial state. Defaults to the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
  /** Cancels loading. It has no effect on a loaded cache. */
  signal?: AbortSignal | undefined;
}

type Bound = "maxKeys" | "maxBytes";

const UTF8 = new TextEncoder();

/**
 * An eventually consistent copy of the keys under a prefix. During an outage, it serves its last state; see `ageMs`.
 * Reads throw after a non-retryable error, and once the cache or its client is closed. Until then, the cache keeps a
 * Node process running.
 */
export class Cache {
  readonly #calls: Calls;
  readonly #prefix: string;
  readonly #bounds: Readonly<Record<Bound, number>>;
  /** Ends the watch. Its reason is the error that reads throw. */
  readonly #end = new AbortController();
  #visible = new Map<string, Entry>();
  /** Receives the changes. It is the same map as `#visible`, except while a state is loading. */
  #latest = new Map<string, Entry>();
  #latestBytes = 0;
  #progressTime = 0;

  private constructor(calls: Calls, prefix: string, { maxKeys = 100_000, maxBytes = 64 << 20 }: CacheOptions) {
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
    signal?.addEventListener("abort", cancel);
    const timer = setTimeout(timeOut, Math.min(timeoutMs, TIMER_MAX_MS));
    const changes = watch({ prefix: prefix || undefined, filter, state: true, progress: true, signal: cache.#end.signal }, options.timeoutMs);
    await new Promise<void>((resolve) => {
      // Let the aborted watch fail over first, so that an immediate retry uses the next endpoint.
      cache.#end.signal.addEventListener("abort", () => setTimeout(resolve));
      void cache.#follow(changes, resolve);
    });
    clearTimeout(timer);
    signal?.removeEventListener("abort", cancel);
    cache.#read();
    return cache;
  }

  /**
   * Returns the entry, or `undefined` if the key is missing or fails the filter. `key` includes the prefix. Readers
   * share entries, so do not modify `raw`.
   */
  get(key: string): Entry | undefined {
    if (!keyText(key).startsWith(this.#prefix)) {
      throw invalid("INVALID_KEY", `key ${JSON.stringify(key)} is outside the cached prefix ${JSON.stringify(this.#prefix)}`);
    }
    return this.#read().get(key);
  }

  /** Returns a new array of all entries, in key order. */
  entries(): Entry[] {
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

  #read(): Map<string, Entry> {
    this.#calls.check(undefined);
    this.#end.signal.throwIfAborted();
    return this.#visible;
  }

  #fail(error: unknown): void {
    this.#end.abort(error);
    this.#visible.clear();
    this.#latest.clear();
  }

  async #follow(changes: AsyncIterable<FilteredChange>, ready: () => void): Promise<void> {
    try {
      for await (const change of changes) {
        this.#apply(change);
        if (change.kind === "progress") {
          ready();
        }
      }
    } catch (error) {
      this.#fail(error);
    }
  }

  #apply(change: FilteredChange): void {
    if ("key" in change) {
      const previous = this.#latest.get(change.key);
      const entry = change.kind === "put" ? change.entry : undefined;
      this.#latestBytes += sizeOf(entry) - sizeOf(previous);
      this.#checkBound("maxBytes", this.#latestBytes);
      if (previous === undefined && entry !== undefined) {
        this.#checkBound("maxKeys", this.#latest.size + 1);
      }
      applyChange(this.#latest, change);
    } else if (change.kind === "reset") {
      this.#latest = new Map();
      this.#latestBytes = 0;
    } else {
      this.#visible = this.#latest;
      this.#progressTime = this.#calls.clock.now();
    }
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

function sizeOf(entry: Entry | undefined): number {
  return entry === undefined ? 0 : UTF8.encode(entry.key).length + (entry.raw ?? UTF8.encode(entry.text)).length;
}

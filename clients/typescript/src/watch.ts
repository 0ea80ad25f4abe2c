// Watches keys across reconnects.
//
// A stream ends when its node stops or its connection breaks. The next stream resumes after the last token, so changes
// since that token are sent again and must be deduplicated.

import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { EventKind, WatchRequestSchema, type WatchRequest, type WatchResponse } from "../gen/kvstore/v1/kv_pb.js";
import { text } from "./arguments.js";
import { Attempts, backoffMs, retryable, type Calls, type Place } from "./calls.js";
import { queryOf, type FieldTest } from "./documents.js";
import { Entry } from "./entry.js";
import { cancelled, failureOf, invalid, KvError } from "./errors.js";
import type { FeedChange } from "./feed-types.js";
import { markPartial } from "./last-read.js";
import { StallDetector } from "./stall.js";
import { Stream } from "./stream.js";

/** A watch covers the union of `keys`, `prefix`, `prefixes` and the range, or all keys if none of them is given. */
export interface WatchOptions {
  /** Individual keys to watch. */
  keys?: readonly string[] | undefined;
  /** A key prefix to watch. */
  prefix?: string | undefined;
  /** Key prefixes to watch. */
  prefixes?: readonly string[] | undefined;
  /** The inclusive start of a range to watch. */
  start?: string | undefined;
  /** The exclusive end of that range. */
  end?: string | undefined;
  /**
   * Resumes after a saved `token` of a change, or starts with the current state if the token is empty, `null` or
   * `undefined`. Cannot be combined with `token` or `state`.
   */
  resume?: string | null | undefined;
  /** Resume after a change from an earlier watch of the same keys. If empty, the watch starts now. */
  token?: string | undefined;
  /** First send the current state of the keys as puts. Cannot be combined with a token. */
  state?: boolean | undefined;
  /** Omit the values. */
  keysOnly?: boolean | undefined;
  /** Replaces each value with an object that maps these JSON Pointers to their parts. */
  fields?: readonly string[] | undefined;
  /** Also yield a `progress` change when the initial state is complete and for each new token. */
  progress?: boolean | undefined;
  /** Ends the watch. */
  signal?: AbortSignal | undefined;
}

export interface FilteredWatchOptions extends WatchOptions {
  /** Reports a put that fails any of these tests as `unmatched`. The initial state omits such keys. */
  filter?: readonly FieldTest[] | undefined;
}

/** The fields common to all changes. */
interface Told {
  /**
   * Resumes a watch of the same keys. The resumed watch may repeat a few changes, but misses none. Empty until the
   * initial state is complete.
   */
  readonly token: string;
}

/** A value was stored, or is being sent as part of the current state. */
export interface PutChange extends Told {
  readonly kind: "put";
  readonly key: string;
  readonly version: bigint;
  readonly entry: Entry;
}

/** A key was deleted or has expired. */
export interface GoneChange extends Told {
  readonly kind: "deleted" | "expired";
  readonly key: string;
  /** The version of the delete, or of the value that has expired. */
  readonly version: bigint;
}

/** `reset`: discard all cached keys; the current state follows. `progress`: all earlier changes have been delivered. */
export interface Notice extends Told {
  readonly kind: "reset" | "progress";
}

/** An event from a watch. */
export type Change = PutChange | GoneChange | Notice;

/** A value was stored that fails the watch's filter, so a cache must drop the key. */
export interface UnmatchedChange extends Told {
  readonly kind: "unmatched";
  readonly key: string;
  readonly version: bigint;
}

/** An event from a watch with a filter. */
export type FilteredChange = Change | UnmatchedChange;

/** Starts a watch for a call whose timeout determines how soon the watch leaves a frozen endpoint. */
export type StartWatch = (options: FilteredWatchOptions, timeoutMs?: number) => AsyncIterable<FilteredChange>;

/** A stream that sends nothing for this long is considered broken. Nodes send a heartbeat every 4 seconds. */
const SILENCE_MS = 10_000;
/** The limit doubles after each timeout, up to this maximum. */
const SILENCE_MAX_MS = 90_000;
/**
 * Longer than all retries of a call, so that the retry count limits the start of a watch. A real deadline could expire
 * while a node reads a large initial state.
 */
const BEGIN_MS = 1_000_000;

/** Applies the change to `mirror`, a local copy of the keys of a watch or a feed. */
export function applyChange(mirror: Map<string, Entry>, change: FilteredChange | FeedChange): void {
  switch (change.kind) {
    case "put":
      mirror.set(change.key, change.entry);
      break;
    case "deleted":
    case "expired":
    case "unmatched":
      mirror.delete(change.key);
      break;
    case "reset":
      mirror.clear();
  }
}

/** Returns the request fields that select where a watch starts. */
function startOf(options: WatchOptions): { token: string; state: boolean } {
  const { resume, token, state } = options;
  if (!("resume" in options)) {
    return { token: text(token === undefined ? "" : token, "the token", "INVALID_TOKEN"), state: state === true };
  }
  if (token !== undefined || state !== undefined) {
    throw invalid("INVALID_OPTION", "watch: resume replaces token and state; omit them");
  }

  const saved = text(resume ?? "", "resume", "INVALID_TOKEN");
  return { token: saved, state: saved === "" };
}

export class Watch {
  readonly #calls: Calls;
  readonly #signal: AbortSignal | undefined;
  readonly #progress: boolean;
  /** Holds the last token, and requests the state until the state is complete. */
  readonly #request: WatchRequest;
  /** True if part of the state has been delivered. */
  #partial = false;
  /** The newest change of each key since the last token. */
  readonly #told = new Map<string, { version: bigint; expired: boolean }>();
  /** The initial attempts. `undefined` once the watch is established. */
  #begin: Attempts | undefined;
  #retries = 0;
  /** Limits the wait for the first message of each stream. */
  readonly #stalls: StallDetector;
  #stream: Stream<WatchResponse> | undefined;
  /** True until the stream has sent something. */
  #fresh = true;
  /**
   * The current silence limit. It doubles after each timeout until a token arrives, so that a large message can still
   * pass a slow link.
   */
  #silenceMs = SILENCE_MS;
  /** The source of the stream. */
  #endpoint: number | string = 0;
  /** Unregisters the callback that ends the stream when the client is closed. */
  #forget = (): void => undefined;

  /** `queued` is for the waiters of a lock, of which a node notifies only the first at once. */
  constructor(calls: Calls, options: FilteredWatchOptions, timeoutMs: number = calls.timeoutMs, queued = false) {
    const { keys = [], prefix, prefixes = [], start = "", end = "", keysOnly, progress, signal } = options;
    const key = (value: string): string => text(value, "a watched key", "INVALID_KEY");
    this.#calls = calls;
    this.#signal = signal;
    this.#stalls = new StallDetector(calls.endpoints, timeoutMs);
    this.#progress = progress === true;
    this.#request = create(WatchRequestSchema, {
      keys: Array.from(keys, key),
      prefixes: [...(prefix === undefined ? [] : [prefix]), ...prefixes].map(key),
      startKey: key(start),
      endKey: key(end),
      ...startOf(options),
      keysOnly: keysOnly === true,
      heartbeats: true,
      queued,
      ...queryOf(options),
    });
    this.#begin = new Attempts(calls, false, signal, calls.clock.now() + BEGIN_MS);
  }

  /** Waits for the next message and returns the changes that have not been delivered yet. */
  async next(): Promise<FilteredChange[]> {
    for (;;) {
      this.check();
      const stallMs = this.#stream === undefined ? this.#stalls.limitMs : Infinity;
      const timedOut = (): ConnectError => (stallMs <= this.#silenceMs ? this.#stalls.stalled() : this.#timedOut());
      const stream = (this.#stream ??= this.#open(this.#begin?.next() ?? this.#calls.current()));
      try {
        const { done, value } = await stream.next(Math.min(stallMs, this.#silenceMs), timedOut);
        if (!done) {
          this.#stalls.responded();
          return this.#received(value);
        }
        throw new ConnectError("the node has ended the watch", Code.Unavailable);
      } catch (thrown) {
        if (this.#signal?.reason instanceof KvError) {
          // A cache aborts its watch when loading times out, which counts as a timeout of this endpoint.
          this.#calls.failed(this.#endpoint, this.#signal.reason);
        }
        await this.close();
        await this.#failed(thrown);
      }
    }
  }

  /** Throws when the caller has cancelled or the client is closed. */
  check(): void {
    this.#calls.check(this.#signal);
  }

  /** Records that the stream was silent for too long, and returns a retryable error. */
  #timedOut(): ConnectError {
    const error = new ConnectError(`the node has sent nothing for ${this.#silenceMs} ms`, Code.Unavailable);
    this.#silenceMs = Math.min(2 * this.#silenceMs, SILENCE_MAX_MS);
    return error;
  }

  #open({ endpoint, stub }: Place): Stream<WatchResponse> {
    this.#endpoint = endpoint;
    this.#fresh = true;
    const stream = new Stream(this.#signal, (signal) => stub.watch({ ...this.#request }, { signal }));
    this.#forget = this.#calls.onClose(() => void stream.close());
    return stream;
  }

  #received({ reset, events, token }: WatchResponse): FilteredChange[] {
    if (token === "" && events.length === 0 && !reset) {
      return []; // A heartbeat.
    }
    if (token !== "") {
      this.#silenceMs = SILENCE_MS;
    }
    const request = this.#request;
    const changes: FilteredChange[] = [];
    if (!this.#fresh) {
      // Only a second message resets the backoff, because even a stream that keeps breaking sends its first.
      this.#retries = 0;
    }
    if (reset || (this.#fresh && this.#partial)) {
      // Drop the old token: another node might still accept it and would then not send the state.
      request.token = "";
      request.state = true;
      this.#told.clear();
      changes.push({ kind: "reset", token: "" });
    }
    this.#begin = undefined;
    this.#fresh = false;
    this.#partial = request.state;
    events.forEach(({ kind, item }, index) => {
      if (item === undefined || !this.#isNew(item.key, item.version, kind === EventKind.EXPIRED)) {
        return;
      }
      const { key, version } = item;
      const told = { key, version, token: (index === events.length - 1 && token) || request.token };
      if (kind === EventKind.PUT) {
        changes.push({ kind: "put", ...told, entry: markPartial(new Entry(item), request.fields.length > 0) });
      } else if (kind === EventKind.UNMATCHED) {
        changes.push({ kind: "unmatched", ...told });
      } else {
        changes.push({ kind: kind === EventKind.EXPIRED ? "expired" : "deleted", ...told });
      }
    });
    if (token !== "") {
      request.token = token;
      request.state = this.#partial = false;
      this.#told.clear();
      if (this.#progress) {
        changes.push({ kind: "progress", token });
      }
    }
    return changes;
  }

  /** Records a change. Returns false if it, or a later change to the key, was already delivered. */
  #isNew(key: string, version: bigint, expired: boolean): boolean {
    const last = this.#told.get(key);
    if (last !== undefined && (version < last.version || (version === last.version && (last.expired || !expired)))) {
      return false;
    }
    this.#told.set(key, { version, expired });
    return true;
  }

  /**
   * Handles a stream error: waits until the next attempt is due, or throws the final error.
   *
   * A watch starts with the limited retries of a normal call, so that a wrong endpoint is noticed. Once established, it
   * retries indefinitely.
   */
  async #failed(thrown: unknown): Promise<void> {
    const calls = this.#calls;
    if (this.#begin !== undefined) {
      return this.#begin.failed(this.#endpoint, thrown);
    }
    if (this.#signal?.aborted) {
      throw cancelled(this.#signal, false);
    }
    const { error, retryAfterMs } = failureOf(thrown, false);
    calls.failed(this.#endpoint, error);
    // A watch has no deadline, so this error came from a proxy.
    if (!retryable(error) && error.kind !== "deadline-exceeded") {
      throw error;
    }
    this.#retries++;
    await calls.sleep(Math.max(backoffMs(this.#retries, calls.clock.random()), retryAfterMs), this.#signal);
  }

  /** Cancels the stream, in any state. */
  async close(): Promise<void> {
    this.#forget();
    await this.#stream?.close();
    this.#stream = undefined;
  }
}

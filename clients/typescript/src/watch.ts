// Tells changes of keys, over as many streams as it takes.
//
// A stream ends when its node stops, or when its connection breaks. The next one goes on behind the
// last token, so changes since that token come again.

import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { EventKind, WatchRequestSchema, type WatchRequest, type WatchResponse } from "../gen/kvstore/v1/kv_pb.js";
import { text } from "./arguments.js";
import { Attempts, backoffMs, retryable, type Calls, type Place } from "./calls.js";
import { Entry } from "./entry.js";
import { cancelled, failureOf } from "./errors.js";
import { Stream } from "./stream.js";

/** `keys`, `prefix`, `prefixes` and the range are watched together. Without any of them it is all keys. */
export interface WatchOptions {
  /** These keys. */
  keys?: readonly string[] | undefined;
  /** The keys that begin with this text. */
  prefix?: string | undefined;
  /** The keys that begin with one of these texts. */
  prefixes?: readonly string[] | undefined;
  /** First key of a range. */
  start?: string | undefined;
  /** First key beyond that range. */
  end?: string | undefined;
  /** Goes on behind a change of an earlier watch of the same keys. Empty: from now on. */
  token?: string | undefined;
  /** First gives all that is there, as puts. Not together with a token. */
  state?: boolean | undefined;
  /** Leave the values out. */
  keysOnly?: boolean | undefined;
  /** Also tells when the state is complete, and each new token, as changes of the kind `progress`. */
  progress?: boolean | undefined;
  /** Ends the watch. */
  signal?: AbortSignal | undefined;
}

/** What every change has. */
interface Told {
  /**
   * A later watch of the same keys goes on here. It may repeat a few changes, and misses none. Empty
   * until the state is complete.
   */
  readonly token: string;
}

/** A value was stored, or is part of the state. */
export interface PutChange extends Told {
  readonly kind: "put";
  readonly key: string;
  readonly version: bigint;
  readonly entry: Entry;
}

/** A key was removed, or its time was over. */
export interface GoneChange extends Told {
  readonly kind: "deleted" | "expired";
  readonly key: string;
  /** The version of the delete, or of the value that has expired. */
  readonly version: bigint;
}

/** `reset`: forget all keys, the state follows. `progress`: nothing before it is missing. */
export interface Notice extends Told {
  readonly kind: "reset" | "progress";
}

/** Something that a watch tells. */
export type Change = PutChange | GoneChange | Notice;

/** Silence after which a stream counts as broken. Nodes send a token every 30 seconds. */
const SILENCE_MS = 90_000;
/**
 * More than the retries of a call take. They bound the time until a node answers, and no deadline: it
 * may be slow to read the state.
 */
const BEGIN_MS = 1_000_000;

/** Makes the same change to `mirror`, which has the entries of the watched keys. */
export function applyChange(mirror: Map<string, Entry>, change: Change): void {
  switch (change.kind) {
    case "put":
      mirror.set(change.key, change.entry);
      break;
    case "deleted":
    case "expired":
      mirror.delete(change.key);
      break;
    case "reset":
      mirror.clear();
  }
}

export class Watch {
  readonly #calls: Calls;
  readonly #signal: AbortSignal | undefined;
  readonly #progress: boolean;
  /** Has the last token, and asks for the state until that is complete. */
  readonly #request: WatchRequest;
  /** True if a part of the state was told. */
  #partial = false;
  /** The newest change of each key since the last token. */
  readonly #told = new Map<string, { version: bigint; expired: boolean }>();
  /** The attempts to begin. `undefined` once that has worked. */
  #begin: Attempts | undefined;
  #retries = 0;
  #stream: Stream<WatchResponse> | undefined;
  /** True until the stream has sent something. */
  #fresh = true;
  /** The source of the stream. */
  #endpoint: number | string = 0;
  /** Undoes the registration that ends the stream when the client is closed. */
  #forget = (): void => undefined;

  constructor(calls: Calls, options: WatchOptions) {
    const { keys = [], prefix, prefixes = [], start = "", end = "", token = "", state, keysOnly, progress, signal } = options;
    const key = (value: string): string => text(value, "a watched key", "INVALID_KEY");
    this.#calls = calls;
    this.#signal = signal;
    this.#progress = progress === true;
    this.#request = create(WatchRequestSchema, {
      keys: Array.from(keys, key),
      prefixes: [...(prefix === undefined ? [] : [prefix]), ...prefixes].map(key),
      startKey: key(start),
      endKey: key(end),
      token: text(token, "the token", "INVALID_TOKEN"),
      state: state === true,
      keysOnly: keysOnly === true,
    });
    this.#begin = new Attempts(calls, false, signal, calls.clock.now() + BEGIN_MS);
  }

  /** Returns what is new in the next message. Waits for as long as nothing changes. */
  async next(): Promise<Change[]> {
    for (;;) {
      this.check();
      const stream = (this.#stream ??= this.#open(this.#begin?.next() ?? this.#calls.current()));
      try {
        const { done, value } = await stream.next(SILENCE_MS);
        if (!done) {
          return this.#received(value);
        }
        throw new ConnectError("the node has ended the watch", Code.Unavailable);
      } catch (thrown) {
        await this.close();
        await this.#failed(thrown);
      }
    }
  }

  /** Throws when the caller has cancelled or the client is closed. */
  check(): void {
    this.#calls.check(this.#signal);
  }

  #open({ endpoint, stub }: Place): Stream<WatchResponse> {
    this.#endpoint = endpoint;
    this.#fresh = true;
    const stream = new Stream(this.#signal, (signal) => stub.watch({ ...this.#request }, { signal }));
    this.#forget = this.#calls.onClose(() => void stream.close());
    return stream;
  }

  #received({ reset, events, token }: WatchResponse): Change[] {
    const request = this.#request;
    const changes: Change[] = [];
    if (!this.#fresh) {
      // The first message comes at once, even if the stream then breaks each time.
      this.#retries = 0;
    }
    if (reset || (this.#fresh && this.#partial)) {
      // Another node may still know the old token. It would not send the state.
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
        changes.push({ kind: "put", ...told, entry: new Entry(item) });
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

  /** Notes a change. Returns false if it, or a later one of the key, was told before. */
  #isNew(key: string, version: bigint, expired: boolean): boolean {
    const last = this.#told.get(key);
    if (last !== undefined && (version < last.version || (version === last.version && (last.expired || !expired)))) {
      return false;
    }
    this.#told.set(key, { version, expired });
    return true;
  }

  /**
   * Handles the error of a stream. Waits until the next one, or throws the outcome of the watch.
   *
   * A watch begins as any call does, so that a wrong endpoint is noticed. From then on it waits for as
   * long as nobody serves it.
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
    // The watch has no deadline, so it was a proxy's, or silence.
    if (!retryable(error) && error.kind !== "deadline-exceeded") {
      throw error;
    }
    this.#retries++;
    await calls.sleep(Math.max(backoffMs(this.#retries, calls.clock.random()), retryAfterMs), this.#signal);
  }

  /** Ends the stream, wherever it is. */
  async close(): Promise<void> {
    this.#forget();
    await this.#stream?.close();
    this.#stream = undefined;
  }
}

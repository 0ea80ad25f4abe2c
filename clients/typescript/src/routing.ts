// Sends single-key operations directly to the shard's leader, which saves a forwarding hop. Node only, because the ring
// lists gRPC ports, which browsers cannot use.
//
// The ring lists the leader of each shard. The router fetches it in the background:
//
// - on first use;
// - when a response carries a different epoch;
// - when a node fails to serve a call;
// - periodically, because leaders can change without a new epoch.
//
// It refreshes at most once a second, and less often while the ring is unchanged. A leader is used only after a
// background health check has succeeded. Calls never wait for any of this: without a usable leader, they go to the
// endpoints. A leader that fails a call is not used again until the ring has been refreshed, and the call's retries go
// to the endpoints.

import xxhash from "xxhash-wasm";

import type { GetRingResponse } from "../gen/kvstore/v1/kv_pb.js";
import type { Calls, Place } from "./calls.js";
import { failureOf, type KvError } from "./errors.js";

/** The header that carries the client's ring epoch in requests, and the server's epoch in responses if it differs. */
const EPOCH_HEADER = "kvstore-epoch";
/** The maximum number of leader connections besides the endpoints. Further leaders are reached through forwarding. */
export const LEADERS_MAX = 64;
/** The minimum interval between ring refreshes. It doubles, up to `PAUSE_MAX_MS`, while the ring is unchanged. */
const PAUSE_FIRST_MS = 1_000;
const PAUSE_MAX_MS = 15_000;
/** The age at which the ring is refreshed. */
export const RING_KEPT_MS = 15_000;
/** The timeout for fetching the ring. */
const RING_TIMEOUT_MS = 5_000;
/** How long to keep a connection to a node that no longer leads a shard, because calls may be in flight. */
export const UNUSED_KEPT_MS = 60_000;

/** The part of xxhash that is used. */
interface Hashes {
  h64(text: string): bigint;
}

/** Returns the shard of a key: the number of its slice of the hash space. */
export function shardOf({ h64 }: Hashes, key: string, shards: number): number {
  return Number((h64(key) * BigInt(shards)) >> 64n);
}

/** The leader of each shard. */
interface Ring {
  readonly epoch: string;
  /** The leader's url for each shard; empty where none is known. */
  readonly leaders: readonly string[];
}

/** Parses a GetRing response. Returns `undefined` if it is not a valid ring. */
function ringOf({ epoch, shards, nodes, placements }: GetRingResponse, scheme: string): Ring | undefined {
  if (shards === 0 || shards !== placements.length) {
    return undefined;
  }
  const leaders = new Array<string>(shards).fill("");
  for (const { shard, leader } of placements) {
    const node = leader === undefined ? undefined : nodes[leader];
    if (shard >= shards || (leader !== undefined && node === undefined)) {
      return undefined;
    }
    leaders[shard] = node?.address ? `${scheme}//${node.address}` : "";
  }
  return { epoch: epoch.toString(), leaders };
}

export class Router {
  #hashes: Hashes | undefined;
  #ring: Ring | undefined;
  /** The leaders that are connected and passed their last health check. */
  readonly #ready = new Set<string>();
  /** For each connected node that leads no shard, the time when it stopped leading. */
  #unused = new Map<string, number>();
  /** True if the ring should be refreshed as soon as possible. */
  #wanted = true;
  #learning = false;
  #pauseMs: number;
  #notBefore = -Infinity;
  /** The time of the next periodic refresh. */
  #old = Infinity;

  constructor(
    private readonly calls: Calls,
    private readonly pauseFirstMs = PAUSE_FIRST_MS,
  ) {
    this.#pauseMs = pauseFirstMs;
  }

  /** Returns the leader of a key. `undefined`: use an endpoint. */
  target(key: string | undefined): Place | undefined {
    if (this.#mayLearn()) {
      this.#learning = true;
      void this.#learn();
    }
    if (key === undefined || this.#ring === undefined || this.#hashes === undefined) {
      return undefined;
    }
    const { leaders } = this.#ring;
    const url = leaders[shardOf(this.#hashes, key, leaders.length)] ?? "";
    return this.#ready.has(url) ? { endpoint: url, stub: this.calls.open(url).stub } : undefined;
  }

  /** Returns the headers of a call. */
  headers(): Record<string, string> {
    return this.#ring === undefined ? {} : { [EPOCH_HEADER]: this.#ring.epoch };
  }

  /** Checks response headers for a different ring epoch. */
  readonly heard = (headers: Headers): void => {
    const epoch = headers.get(EPOCH_HEADER);
    this.#wanted ||= epoch !== null && this.#ring !== undefined && epoch !== this.#ring.epoch;
  };

  /** Records an error that another node might not return. `endpoint` is a leader's URL or an endpoint's index. */
  failed(endpoint: string | number, { kind }: KvError): void {
    if (this.#ring === undefined || kind === "overloaded") {
      return;
    }
    this.#ready.delete(String(endpoint));
    this.#wanted = true;
  }

  /** True if the ring may be refreshed now: no refresh is running, and the last one was not too recent. */
  #mayLearn(): boolean {
    const now = this.calls.clock.now();
    return (this.#wanted || now >= this.#old) && now >= this.#notBefore && !this.#learning && !this.calls.closed;
  }

  async #learn(): Promise<void> {
    try {
      this.#hashes ??= await xxhash();
      await Promise.all(this.#learned(await this.#ask()).map((url) => this.#check(url)));
    } catch {
      this.#learned(undefined); // xxhash failed to load, or the client was closed meanwhile.
    } finally {
      this.#learning = false;
    }
  }

  async #ask(): Promise<GetRingResponse | undefined> {
    const { endpoint, stub } = this.calls.current();
    try {
      return await stub.getRing({}, { timeoutMs: RING_TIMEOUT_MS });
    } catch (thrown) {
      this.calls.failed(endpoint, failureOf(thrown, false, false).error);
      return undefined;
    }
  }

  /** Marks a leader as usable once it passes a health check. */
  async #check(url: string): Promise<void> {
    let serves = false;
    try {
      serves = (await this.calls.open(url).channel.serves?.()) === true;
    } catch {
      // The node cannot be reached, or its address is malformed.
    }
    if (serves) {
      this.#ready.add(url);
    } else {
      this.#wanted = true;
    }
  }

  /** Installs a fetched ring. Returns the leaders to connect to. */
  #learned(answer: GetRingResponse | undefined): string[] {
    const ring = answer && ringOf(answer, this.calls.scheme);
    const now = this.calls.clock.now();
    const same = ring === undefined || String(ring.leaders) === String(this.#ring?.leaders);
    this.#pauseMs = same ? Math.min(2 * this.#pauseMs, PAUSE_MAX_MS) : this.pauseFirstMs;
    this.#notBefore = now + this.#pauseMs;
    if (ring === undefined || this.calls.closed) {
      return [];
    }
    this.#ring = ring;
    this.#wanted = false;
    this.#old = now + RING_KEPT_MS;
    const leading = new Set(ring.leaders.filter((url) => url !== ""));
    [...this.#ready].filter((url) => !leading.has(url)).forEach((url) => this.#ready.delete(url));
    const unused = new Map<string, number>();
    for (const url of this.calls.others().filter((other) => !leading.has(other))) {
      const since = this.#unused.get(url) ?? now;
      if (now - since > UNUSED_KEPT_MS) {
        this.calls.drop(url);
      } else {
        unused.set(url, since);
      }
    }
    this.#unused = unused;
    return [...leading].filter((url) => !this.#ready.has(url)).slice(0, LEADERS_MAX - this.#ready.size);
  }
}

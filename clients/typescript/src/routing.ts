// Sends calls directly to the replicas of their shard: reads to any replica, and writes normally to the leader. Node
// only, because the ring lists gRPC ports, which browsers cannot use.
//
// The ring lists the replicas of each shard. The router fetches it in the background:
//
// - on first use;
// - when a response carries a different epoch;
// - when a node fails to serve a call;
// - periodically, because leaders can change without a new epoch.
//
// It refreshes at most once a second, and less often while the ring is unchanged. A node is used only after a
// background health check has succeeded. Calls never wait for any of this: without a usable node, they go to the
// endpoints. A node that fails a call is not used again until the ring has been refreshed.

import xxhash from "xxhash-wasm";

import type { GetRingResponse, KeyGroups } from "../gen/kvstore/v1/kv_pb.js";
import type { Calls, Place, RoutePolicy } from "./calls.js";
import { failureOf, type KvError } from "./errors.js";
import { EPOCH_HEADER } from "./pipeline.js";

/** The maximum number of node connections besides the endpoints. Further nodes are reached through forwarding. */
export const NODES_MAX = 64;
/**
 * With one shard, writes are spread while more than this many are in flight. Forwarding through followers relieves the
 * leader only if the followers can form large batches.
 */
export const LEADER_WRITES_MAX = 128;
/** The minimum interval between ring refreshes. It doubles, up to `PAUSE_MAX_MS`, while the ring is unchanged. */
const PAUSE_FIRST_MS = 1_000;
const PAUSE_MAX_MS = 15_000;
/** The age at which the ring is refreshed. */
export const RING_KEPT_MS = 15_000;
/** The timeout for fetching the ring. */
const RING_TIMEOUT_MS = 5_000;
/** How long to keep a connection to a node that no longer has a replica, because calls may be in flight. */
export const UNUSED_KEPT_MS = 60_000;

/** The part of xxhash that is used. */
interface Hashes {
  h64(text: string): bigint;
}

/** Returns the shard of a key: the number of its slice of the hash space. */
export function shardOf({ h64 }: Hashes, key: string, shards: number): number {
  return Number((h64(key) * BigInt(shards)) >> 64n);
}

/** Returns the part of a key that is hashed: its leading segments, or the whole key if it has no more. */
export function keyGroup(key: string, rule: Pick<KeyGroups, "delimiter" | "segments"> | undefined): string {
  return rule === undefined ? key : key.split(rule.delimiter, rule.segments).join(rule.delimiter);
}

/** Maps keys to shards, and shards to nodes. */
interface Ring {
  readonly epoch: string;
  readonly keyGroups: KeyGroups | undefined;
  /** The leader's url for each shard; empty where none is known. */
  readonly leaders: readonly string[];
  /** The urls of each shard's replicas that are up, including the leader. */
  readonly replicas: readonly (readonly string[])[];
}

/** Parses a GetRing response. Returns `undefined` if it is not a valid ring. */
function ringOf({ epoch, shards, nodes, placements, keyGroups }: GetRingResponse, scheme: string): Ring | undefined {
  if (shards === 0 || shards !== placements.length) {
    return undefined;
  }
  if (keyGroups !== undefined && (keyGroups.delimiter.length !== 1 || keyGroups.segments === 0)) {
    return undefined;
  }
  const urlOf = (index: number): string => (nodes[index]?.address ? `${scheme}//${nodes[index].address}` : "");
  const leaders = new Array<string>(shards).fill("");
  const replicas = new Array<readonly string[]>(shards).fill([]);
  for (const { shard, leader, replicas: indexes } of placements) {
    if (shard >= shards || [leader, ...indexes].some((index) => index !== undefined && index >= nodes.length)) {
      return undefined;
    }
    leaders[shard] = leader === undefined ? "" : urlOf(leader);
    replicas[shard] = indexes.filter((index) => nodes[index]?.up).map(urlOf);
  }
  return { epoch: epoch.toString(), keyGroups, leaders, replicas };
}

/** Returns the nodes of all shards, with duplicates. Leaders come first, because connections are limited. */
function urlsOf({ leaders, replicas }: Ring): string[] {
  return [...leaders, ...replicas.flat()];
}

export class Router {
  #hashes: Hashes | undefined;
  #ring: Ring | undefined;
  /** The nodes that are connected and passed their last health check. */
  readonly #ready = new Set<string>();
  /** For each connected node without a replica, the time when it became unused. */
  #unused = new Map<string, number>();
  /** True if the ring should be refreshed as soon as possible. */
  #wanted = true;
  #learning = false;
  #pauseMs: number;
  #notBefore = -Infinity;
  /** The time of the next periodic refresh. */
  #old = Infinity;
  /** True if the ring has more than one node. */
  hasSeveralNodes = false;
  /** The headers of a unary call. */
  headers: Readonly<Record<string, string>> = {};

  constructor(
    private readonly calls: Calls,
    private readonly pauseFirstMs = PAUSE_FIRST_MS,
  ) {
    this.#pauseMs = pauseFirstMs;
  }

  /** Returns a healthy replica of a key's shard, as `policy` specifies. `undefined`: use an endpoint. */
  target(key: string | undefined, policy: RoutePolicy = "leader"): Place | undefined {
    if (this.#mayLearn()) {
      this.#learning = true;
      void this.#learn();
    }
    if (key === undefined || this.#ring === undefined || this.#hashes === undefined) {
      return undefined;
    }
    const { leaders, replicas, keyGroups } = this.#ring;
    const shard = leaders.length === 1 ? 0 : shardOf(this.#hashes, keyGroup(key, keyGroups), leaders.length);
    const leader = leaders[shard] ?? "";
    const busy = policy === "leader-unless-busy" && leaders.length === 1 && this.calls.writes > LEADER_WRITES_MAX;
    const url = (policy === "any-replica" || busy ? this.#replica(replicas[shard] ?? []) : undefined) ?? leader;
    return this.#ready.has(url) ? { endpoint: url, stub: this.calls.open(url).stub, follower: url !== leader } : undefined;
  }

  /** Returns a healthy replica: one for which a message is being collected, or else a random one. */
  #replica(urls: readonly string[]): string | undefined {
    for (const url of urls) {
      if (this.#ready.has(url) && this.calls.open(url).pipeline?.isGathering) {
        return url;
      }
    }
    const healthy = urls.filter((url) => this.#ready.has(url));
    return healthy[Math.floor(this.calls.clock.random() * healthy.length)];
  }

  /** Checks response headers for a different ring epoch. */
  readonly heard = (headers: Headers): void => this.heardEpoch(headers.get(EPOCH_HEADER));

  heardEpoch(epoch: string | null): void {
    this.#wanted ||= epoch !== null && this.#ring !== undefined && epoch !== this.#ring.epoch;
  }

  /** Records an error that another node might not return. `endpoint` is a replica's URL or an endpoint's index. */
  failed(endpoint: string | number, { kind }: Pick<KvError, "kind">): void {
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
      return await this.calls.getRing(stub, { timeoutMs: RING_TIMEOUT_MS });
    } catch (thrown) {
      this.calls.failed(endpoint, failureOf(thrown, false, false).error);
      return undefined;
    }
  }

  /** Marks a node as usable once it passes a health check. */
  async #check(url: string): Promise<void> {
    if (await this.calls.serves(url)) {
      this.#ready.add(url);
    } else {
      this.#wanted = true;
    }
  }

  /** Installs a fetched ring. Returns the nodes to connect to. */
  #learned(answer: GetRingResponse | undefined): string[] {
    const ring = answer && ringOf(answer, this.calls.scheme);
    const now = this.calls.clock.now();
    const same = ring === undefined || (this.#ring !== undefined && String(urlsOf(ring)) === String(urlsOf(this.#ring)));
    this.#pauseMs = same ? Math.min(2 * this.#pauseMs, PAUSE_MAX_MS) : this.pauseFirstMs;
    this.#notBefore = now + this.#pauseMs;
    if (ring === undefined || this.calls.closed) {
      return [];
    }
    this.#ring = ring;
    this.headers = { [EPOCH_HEADER]: ring.epoch };
    this.#wanted = false;
    this.#old = now + RING_KEPT_MS;
    const used = new Set([...new Set(urlsOf(ring))].filter((url) => url !== "").slice(0, NODES_MAX));
    this.hasSeveralNodes = used.size > 1;
    [...this.#ready].filter((url) => !used.has(url)).forEach((url) => this.#ready.delete(url));
    const unused = new Map<string, number>();
    for (const url of this.calls.others().filter((other) => !used.has(other))) {
      const since = this.#unused.get(url) ?? now;
      if (now - since > UNUSED_KEPT_MS) {
        this.calls.drop(url);
      } else {
        unused.set(url, since);
      }
    }
    this.#unused = unused;
    return [...used].filter((url) => !this.#ready.has(url));
  }
}

// Runs calls against the endpoints, with failover, one deadline for all attempts, and exponential backoff with full
// jitter.
//
// Calls stay with the last endpoint that responded. After a retryable error or a timeout, they move to the next one.

import { Code, ConnectError, createClient, type CallOptions as AttemptOptions, type Client, type Transport } from "@connectrpc/connect";

import { AggregationService, FeedService, HistoryService, KvService, PastStateService, QueryService, QueueService } from "../gen/kvstore/v1/kv_pb.js";
import type { GetRingResponse } from "../gen/kvstore/v1/kv_pb.js";
import type { Carrier } from "./carrier.js";
import { cancelled, failureOf, invalid, KvError, settles } from "./errors.js";
import { Hedger, type Hedge } from "./hedge.js";
import { hooked, type CallHook } from "./hook.js";
import { Pipeline, type Announcements } from "./pipeline.js";
import type { Router } from "./routing.js";
import { Slots } from "./sequences.js";
import { onAbort } from "./signals.js";
import { time } from "./time.js";

/** Options of every call. */
export interface CallOptions {
  /**
   * The time limit in milliseconds for the call, including its retries. Defaults to the client's `timeoutMs` (5000).
   */
  timeoutMs?: number | undefined;
  /** Cancels the call. */
  signal?: AbortSignal | undefined;
  /** Headers to send with every attempt, such as `traceparent`. */
  headers?: Readonly<Record<string, string>> | undefined;
}

/** A connection to one endpoint. */
export interface Channel {
  readonly transport: Transport;
  /** True if each stream occupies one of a few connections, as in a browser over HTTP/1.1. Held locks then open no watch. */
  readonly fewConnections?: boolean;
  /** Connects and runs a health check. Without this method, no operation is routed to the node. */
  serves?(): Promise<boolean>;
  /** @internal Without it, every call is its own RPC. */
  readonly carrier?: Carrier | undefined;
  /** Closes its connections. */
  close?(): void;
}

/** The generated clients of one endpoint's services. */
export type Stub = Client<typeof KvService> &
  Client<typeof QueryService> &
  Client<typeof HistoryService> &
  Client<typeof PastStateService> &
  Client<typeof AggregationService> &
  Client<typeof QueueService> &
  Client<typeof FeedService>;

/** The name of a unary method of `Stub`. */
export type Method = { [M in keyof Stub]: ReturnType<Stub[M]> extends Promise<unknown> ? M : never }[keyof Stub];

/** Makes one attempt of a call. */
export type Attempt<T> = (stub: Stub, options: AttemptOptions) => Promise<T>;

/** An open channel. */
interface Peer {
  readonly channel: Channel;
  readonly stub: Stub;
  readonly pipeline: Pipeline | undefined;
}

/** The target of an attempt: an endpoint, by index, or a shard's replica, by URL. */
export interface Place {
  readonly endpoint: number | string;
  readonly stub: Stub;
  readonly follower?: boolean;
}

/** The replicas of a shard that may receive a call's first attempt. See `Router.target`. */
export type RoutePolicy = "leader" | "any-replica" | "leader-unless-busy";

/** How a call is routed. */
export interface Route {
  /**
   * Any of the call's keys, or the lower bound of its range, so that a call within one key group reaches that group's
   * shard. With `undefined`, the call goes to an endpoint.
   */
  readonly key: string | undefined;
  readonly policy: RoutePolicy;
  /** True if a duplicate is harmless, even if it arrives after the call has returned. By default, only reads are hedged. */
  readonly mayHedge?: boolean;
}

/** The route of a write that goes to an endpoint, and may be hedged. */
export const HEDGED_WRITE: Route = { key: undefined, policy: "leader", mayHedge: true };

/** The source of time and randomness for retries. Tests replace it. */
export interface Clock {
  now(): number;
  random(): number;
  sleep(ms: number, signal: AbortSignal | undefined): Promise<void>;
}

/** The maximum number of retries per call. */
const RETRIES_MAX = 10;
/** Upper bound of the wait before the first retry. It doubles with every further retry. */
const BACKOFF_FIRST_MS = 50;
/** The maximum backoff, unless the server requests a longer delay. */
const BACKOFF_MAX_MS = 2_000;
/**
 * How long a call keeps retrying when no endpoint is reachable. It fails within a second, but survives a quick restart.
 */
const UNREACHABLE_MS = 900;
/** The header `grpc-timeout` has eight digits: 27 hours. */
const TIMEOUT_MAX_MS = 99_999_999;
/** The GetRing response header with a lock TTL, in seconds, that outlasts a Raft election. */
const LOCK_TTL_HEADER = "kvstore-lock-ttl";
const LOCK_TTL_MIN = 10;
const LOCK_TTL_MAX = 3_600;
const NO_HEADERS = {};

/**
 * Returns the delay before retry `n` (from 1): a random value in [0, min(2 s, 50 ms * 2^(n-1))]. The jitter keeps
 * clients that failed together from retrying together.
 */
export function backoffMs(n: number, random: number): number {
  return random * Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** (n - 1));
}

/** Sleeps, or rejects with the signal's reason if the signal is aborted first. */
function sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = (): void => {
      time.clearTimeout(timer);
      reject(signal?.reason);
    };
    const timer = time.setTimeout(() => {
      signal?.removeEventListener("abort", abort);
      resolve();
    }, ms);
    signal?.addEventListener("abort", abort, { once: true });
  });
}

export const SYSTEM_CLOCK: Clock = { now: time.now, random: Math.random, sleep };

/** Runs calls against a list of endpoints. */
export class Calls {
  readonly #endpoints: readonly string[];
  readonly #open: (endpoint: string) => Channel;
  /** The default timeout for calls. */
  readonly timeoutMs: number;
  readonly clock: Clock;
  /** Opened at first use. */
  readonly #channels = new Map<string, Peer>();
  /** Index of the endpoint that the next attempt goes to. */
  #current = 0;
  #closed = false;
  /** Callbacks that cancel waits and streams when the client is closed. */
  readonly #endings = new Set<() => void>();
  readonly #hedger = new Hedger(this);
  readonly #announcements: Announcements = {
    epoch: (epoch) => this.router?.heardEpoch(epoch),
    sequences: (areAccepted) => {
      this.slots.areAccepted = areAccepted;
    },
  };
  readonly slots = new Slots();
  hook: CallHook | undefined;
  /** Routes keys to their replicas. If `undefined`, every call goes to an endpoint. */
  router: Router | undefined;
  /** The number of calls in flight with the policy `leader-unless-busy`. */
  writes = 0;
  /** The default TTL of locks in seconds, from the last GetRing response, or 0 before the first. */
  lockTtl = 0;

  constructor(endpoints: readonly string[], open: (endpoint: string) => Channel, timeoutMs: number, clock: Clock) {
    this.#endpoints = endpoints;
    this.#open = open;
    this.timeoutMs = checkedTimeoutMs(timeoutMs);
    this.clock = clock;
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** The first endpoint's scheme, such as `https:`. Routing requires that all endpoints use the same scheme. */
  get scheme(): string {
    return new URL(this.#endpoints[0] as string).protocol;
  }

  get endpoints(): number {
    return this.#endpoints.length;
  }

  /** True if a few streams could block all other calls. */
  get fewConnections(): boolean {
    return [...this.#channels.values()].some(({ channel }) => channel.fewConnections);
  }

  close(): void {
    this.#closed = true;
    this.#endings.forEach((end) => end());
    this.#channels.forEach(closePeer);
  }

  /** Calls `end` when the client is closed. Returns a function that undoes this. */
  onClose(end: () => void): () => void {
    this.#endings.add(end);
    return () => void this.#endings.delete(end);
  }

  /** Waits, or ends early when `signal` fires or the client is closed. */
  async sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
    if (this.#closed) {
      return;
    }
    await this.abortable(signal, (wake) => this.clock.sleep(ms, wake).catch(() => undefined));
  }

  /** Runs `work` with a signal that fires when `signal` does, or when the client is closed. */
  async abortable<T>(signal: AbortSignal | undefined, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const controller = new AbortController();
    const abort = (): void => controller.abort();
    const forget = this.onClose(abort);
    const forgetSignal = onAbort(signal, abort);
    try {
      return await work(controller.signal);
    } finally {
      forgetSignal();
      forget();
    }
  }

  /** Throws when the caller has cancelled or the client is closed. */
  check(signal: AbortSignal | undefined): void {
    if (this.#closed) {
      throw closed();
    }
    if (signal?.aborted) {
      throw cancelled(signal, false);
    }
  }

  /** Returns the deadline of a call that begins now. */
  deadline({ timeoutMs = this.timeoutMs }: CallOptions, now = this.clock.now()): number {
    return now + checkedTimeoutMs(timeoutMs);
  }

  /** Makes a call that changes nothing. */
  read<M extends Method>(method: M, request: Parameters<Stub[M]>[0], options: CallOptions, route?: Route): ReturnType<Stub[M]> {
    return this.run(method, false, options, attemptOf(method, request), route) as ReturnType<Stub[M]>;
  }

  /** Makes a call that may change data. */
  write<M extends Method>(method: M, request: Parameters<Stub[M]>[0], options: CallOptions, route?: Route): ReturnType<Stub[M]> {
    return this.run(method, true, options, attemptOf(method, request), route) as ReturnType<Stub[M]>;
  }

  /**
   * Runs `attempt` until it succeeds, the error is not retryable, or time runs out. If `write` is true, every attempt
   * must carry the same request id. The first attempt follows `route`. After a follower, the call retries at the leader,
   * and after the leader at the endpoints.
   */
  run<T>(method: Method, write: boolean, options: CallOptions, attempt: Attempt<T>, route?: Route): Promise<T> {
    if (this.hook === undefined) {
      return this.#retry(write, options, attempt, route);
    }
    return hooked(this.hook, method, options, (traced) => this.#retry(write, traced, attempt, route));
  }

  async #retry<T>(write: boolean, options: CallOptions, attempt: Attempt<T>, route: Route | undefined): Promise<T> {
    const now = this.clock.now();
    const attempts = new Attempts(this, write, options.signal, this.deadline(options, now), now);
    const counted = route?.policy === "leader-unless-busy" ? 1 : 0;
    this.writes += counted;
    try {
      for (let to = route; ; ) {
        const { endpoint, stub, follower } = attempts.next(to);
        to = follower ? { key: route?.key, policy: "leader" } : undefined;
        const { router } = this;
        // Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
        const timeoutMs = Math.ceil(attempts.leftMs() / (follower ? 2 : 1));
        try {
          const first = attempt(stub, attemptOptions(options, router, timeoutMs));
          const url = this.#hedgeableUrl(endpoint, route?.mayHedge ?? !write);
          return await (url === undefined ? first : this.#hedger.race(url, first, new CallHedge(attempts, attempt, options, router)));
        } catch (thrown) {
          router?.heard(ConnectError.from(thrown).metadata); // An error's metadata is not passed to the header callbacks.
          await attempts.failed(endpoint, thrown, follower);
        }
      }
    } finally {
      this.writes -= counted;
    }
  }

  /** Returns the URL of an attempt's node if the attempt may be hedged, which needs other nodes and health checks. */
  #hedgeableUrl(endpoint: number | string, mayHedge: boolean): string | undefined {
    if (!mayHedge || (this.#endpoints.length === 1 && !this.router?.hasSeveralNodes)) {
      return undefined;
    }
    const url = typeof endpoint === "string" ? endpoint : (this.#endpoints[endpoint] as string);
    return this.#channels.get(url)?.channel.serves === undefined ? undefined : url;
  }

  /** Runs a health check against a node. */
  async serves(url: string): Promise<boolean> {
    try {
      return (await this.open(url).channel.serves?.()) === true;
    } catch {
      return false; // The node cannot be reached, or its address is malformed.
    }
  }

  /** Returns the URLs of the endpoints and of the other connected nodes. */
  nodes(): string[] {
    return [...this.#endpoints, ...this.others()];
  }

  /** Directs later calls away from a silent node. */
  avoid(silent: string, substitute: string): void {
    if (this.#endpoints[this.#current] === silent) {
      const next = this.#endpoints.indexOf(substitute);
      this.#current = next < 0 ? (this.#current + 1) % this.#endpoints.length : next;
    }
    this.router?.failed(silent, { kind: "unavailable" });
  }

  /** Makes one GetRing attempt, and records the lock TTL that the node advertises. */
  async getRing(stub: Stub, options: AttemptOptions): Promise<GetRingResponse> {
    let advertised = "";
    const onHeader = (headers: Headers): void => {
      advertised = headers.get(LOCK_TTL_HEADER) ?? "";
      options.onHeader?.(headers);
    };
    const ring = await stub.getRing({}, { ...options, onHeader });

    const ttl = /^\d+$/.test(advertised) ? Number(advertised) : 0;
    this.lockTtl = ttl >= LOCK_TTL_MIN && ttl <= LOCK_TTL_MAX ? ttl : LOCK_TTL_MIN;
    return ring;
  }

  /** Returns the endpoint in use. */
  current(): Place {
    const endpoint = this.#current;
    return { endpoint, stub: this.open(this.#endpoints[endpoint] as string).stub };
  }

  /**
   * Returns the connection to a node, opening it on first use. Never opens one after `close`, because it would leak.
   */
  open(url: string): Peer {
    let open = this.#channels.get(url);
    if (open === undefined) {
      if (this.#closed) {
        throw closed();
      }
      const channel = this.#open(url);
      const stub = {
        ...createClient(KvService, channel.transport),
        ...createClient(QueryService, channel.transport),
        ...createClient(HistoryService, channel.transport),
        ...createClient(PastStateService, channel.transport),
        ...createClient(AggregationService, channel.transport),
        ...createClient(QueueService, channel.transport),
        ...createClient(FeedService, channel.transport),
      };
      const pipeline = channel.carrier && new Pipeline(stub, channel.carrier, this.#announcements);
      open = { channel, stub: pipeline?.stub ?? stub, pipeline };
      this.#channels.set(url, open);
    }
    return open;
  }

  /** Returns the connected nodes that are not endpoints. */
  others(): string[] {
    return [...this.#channels.keys()].filter((url) => !this.#endpoints.includes(url));
  }

  /** Closes the connection to a node that is not an endpoint. */
  drop(url: string): void {
    closePeer(this.#channels.get(url));
    this.#channels.delete(url);
  }

  /** Fails over to the next endpoint if that may help, unless another call has already done so. */
  failed(endpoint: number | string, error: KvError): void {
    if (!retryable(error) && error.code !== "DEADLINE_EXCEEDED") {
      return;
    }
    if (this.#current === endpoint) {
      this.#current = (endpoint + 1) % this.#endpoints.length;
    }
    this.router?.failed(endpoint, error);
  }
}

/** The attempts of one call under one deadline. */
export class Attempts {
  #retries = 0;
  /** The endpoints that have refused a connection. */
  #unreachable: Set<number> | undefined;
  /** True once a request was sent. The call then keeps retrying, because its node may only be restarting. */
  #hasSent = false;
  /** The last error that left the outcome unknown. */
  #unknown: KvError | undefined;

  constructor(
    private readonly calls: Calls,
    private readonly write: boolean,
    private readonly signal: AbortSignal | undefined,
    private readonly deadline: number,
    private readonly begun = calls.clock.now(),
  ) {}

  /**
   * Returns the time left in whole milliseconds, for the timeout header. Never 0, which Connect treats as "no timeout".
   */
  leftMs(): number {
    return Math.ceil(Math.min(Math.max(this.deadline - this.calls.clock.now(), 1), TIMEOUT_MAX_MS));
  }

  /**
   * Returns the target of the next attempt: a replica for `route` if one is usable, else an endpoint.
   */
  next(route?: Route): Place {
    try {
      this.calls.check(this.signal);
    } catch (ended) {
      throw this.#end(ended as KvError);
    }
    return this.calls.router?.target(route?.key, route?.policy) ?? this.calls.current();
  }

  /**
   * Handles the error of an attempt at an endpoint. Waits until the next attempt, or throws the
   * outcome of the call.
   */
  async failed(endpoint: number | string, thrown: unknown, follower = false): Promise<void> {
    const { calls, signal, deadline } = this;
    if (signal?.aborted) {
      throw this.#end(cancelled(signal, this.write));
    }
    const now = calls.clock.now();
    const { error, retryAfterMs, unsent } = failureOf(thrown, this.write, now >= deadline);
    if (error.kind === "outcome-unknown") {
      this.#unknown = error;
    }
    calls.failed(endpoint, error);
    if (follower && error.kind === "deadline-exceeded" && now < deadline) {
      return; // Only the follower's share of the time has expired.
    }
    const patienceMs = this.#patienceMs(endpoint, unsent, now);
    const waitMs = Math.min(Math.max(backoffMs(this.#retries + 1, calls.clock.random()), retryAfterMs), patienceMs);
    if (!retryable(error) || this.#retries === RETRIES_MAX || patienceMs <= 0 || now + waitMs >= deadline) {
      throw this.#end(error);
    }
    this.#retries++;
    await calls.sleep(waitMs, signal);
  }

  /** Records that a second node is about to receive the request, so that an error of either node decides nothing. */
  hedged(): void {
    if (this.write) {
      this.#unknown = failureOf(new ConnectError("the node did not respond in time", Code.Unavailable), true).error;
    }
  }

  /** True if another node would return the same error. */
  isFinal(thrown: unknown): boolean {
    const { error } = failureOf(thrown, this.write);
    return !retryable(error) && error.kind !== "deadline-exceeded";
  }

  /**
   * Returns the time left before the call gives up because no endpoint is reachable, or infinity if one may be. The
   * last attempt is made when this time runs out.
   */
  #patienceMs(endpoint: number | string, unsent: boolean, now: number): number {
    if (!unsent) {
      this.#hasSent = true;
    } else if (typeof endpoint === "number") {
      this.#unreachable = (this.#unreachable ?? new Set<number>()).add(endpoint);
    }
    return !this.#hasSent && this.#unreachable?.size === this.calls.endpoints ? this.begun + UNREACHABLE_MS - now : Infinity;
  }

  /**
   * Returns the final error of a call whose last attempt has failed. Once an attempt may have applied a write, only a
   * response about the request itself resolves the outcome. Any other error concerns only its own attempt.
   */
  #end(last: KvError): KvError {
    const unknown = this.#unknown;
    if (unknown === undefined || unknown === last || settles(last)) {
      return last;
    }
    return new KvError(unknown.kind, unknown.code, unknown.reason, unknown.message, unknown.metadata, { cause: last });
  }
}

class CallHedge<T> implements Hedge<T> {
  constructor(
    private readonly attempts: Attempts,
    private readonly attempt: Attempt<T>,
    private readonly options: CallOptions,
    private readonly router: Router | undefined,
  ) {}

  send(stub: Stub): Promise<T> {
    this.attempts.hedged();
    return this.attempt(stub, attemptOptions(this.options, this.router, this.attempts.leftMs()));
  }

  isFinal(thrown: unknown): boolean {
    return this.attempts.isFinal(thrown);
  }
}

/** Assigns the optional members one by one, because object spreads are a large part of a small call's cost. */
function attemptOptions({ headers, signal }: CallOptions, router: Router | undefined, timeoutMs: number): AttemptOptions {
  const routed = router?.headers ?? NO_HEADERS;
  const options: AttemptOptions = { headers: headers === undefined ? routed : { ...headers, ...routed }, timeoutMs };
  if (router !== undefined) {
    options.onHeader = router.heard;
    options.onTrailer = router.heard;
  }
  if (signal) {
    options.signal = signal;
  }
  return options;
}

export function attemptOf(method: Method, request: unknown): Attempt<unknown> {
  return (stub, options) => (stub[method] as (request: unknown, options: AttemptOptions) => Promise<unknown>)(request, options);
}

function closePeer(peer: Peer | undefined): void {
  peer?.pipeline?.close();
  peer?.channel.close?.();
}

function closed(): KvError {
  return new KvError("other", "CANCELLED", "", "the client is closed");
}

/** True if another attempt may help. */
export function retryable({ kind, metadata }: KvError): boolean {
  // An unknown outcome names a tenant if its quota has rejected some parts of a per-shard batch.
  return kind === "unavailable" || kind === "overloaded" || (kind === "outcome-unknown" && !("tenant" in metadata));
}

function checkedTimeoutMs(timeoutMs: number): number {
  if (!(timeoutMs > 0 && timeoutMs < Infinity)) {
    throw invalid("INVALID_OPTION", `timeoutMs is ${timeoutMs}; it must be above 0 and finite`);
  }
  return timeoutMs;
}

// A pipelined call, and the RPC on which it waits for its result. `Pipeline` decides when either starts and ends.

import { Code, ConnectError, type CallOptions as AttemptOptions } from "@connectrpc/connect";

import type { Status } from "../gen/google/rpc/status_pb.js";
import type { Carrier, Rpc, RpcListener } from "./carrier.js";
import { readResults, type CallFields, type Codec, type ResultReceiver } from "./codec.js";
import { errorOfStatus } from "./errors.js";
import { time } from "./time.js";

export type UnaryMethod = (request: unknown, options: AttemptOptions) => Promise<unknown>;

/** What calls and streams report to their pipeline. */
export interface StreamOwner {
  readonly announcements: { epoch(epoch: string): void };
  callLeft(): void;
  flushSoon(): void;
  accepted(hasSequences: boolean): void;
  ended(stream: CallStream, error: ConnectError | undefined): void;
}

/** Never returns 0, which means "no timeout". */
export function millisecondsUntil(deadline: number, now: number): number {
  return Math.max(Math.ceil(deadline - now), 1);
}

/** One attempt of a call. The first method that makes it leave the pipeline decides its outcome. */
export class PendingCall implements CallFields {
  readonly traceparent: string | undefined;
  readonly tracestate: string | undefined;
  hasLeft = false;
  forgetSignal: (() => void) | undefined;
  /** Set once the call is sent. */
  stream: CallStream | undefined;
  index = 0;

  constructor(
    private readonly owner: StreamOwner,
    readonly codec: Codec,
    private readonly unary: UnaryMethod,
    public request: unknown,
    private readonly options: AttemptOptions,
    readonly deadline: number,
    private readonly resolve: (response: unknown) => void,
    private readonly reject: (thrown: unknown) => void,
  ) {
    const headers = options.headers as Record<string, string> | undefined;
    this.traceparent = headers?.["traceparent"];
    this.tracestate = headers?.["tracestate"];
  }

  succeed(response: unknown): void {
    if (this.#leave()) {
      this.resolve(response);
    }
  }

  fail(error: ConnectError): void {
    if (this.#leave()) {
      this.reject(error);
    }
  }

  /** Fails the call because its caller no longer waits. */
  abandon(error: ConnectError): void {
    this.stream?.rpc.abandoned();
    this.fail(error);
  }

  /** Fails the call if its deadline has passed, and returns whether it has. */
  expire(now: number): boolean {
    if (now >= this.deadline) {
      this.abandon(new ConnectError("the operation timed out", Code.DeadlineExceeded));
    }
    return now >= this.deadline;
  }

  /** Repeats a call that no node has started as a unary RPC. */
  sendUnary(): void {
    const { request } = this;
    if (this.#leave()) {
      this.resolve(this.unary(request, { ...this.options, timeoutMs: millisecondsUntil(this.deadline, time.now()) }));
    }
  }

  #leave(): boolean {
    if (this.hasLeft) {
      return false;
    }

    this.hasLeft = true;
    this.request = undefined; // A cancelled call stays in the queue for a while, and must not keep its value.
    this.forgetSignal?.();
    this.stream?.forget(this.index);
    this.owner.callLeft();
    return true;
  }
}

/** An RPC with the calls that wait for its results. */
export class CallStream implements RpcListener, ResultReceiver {
  readonly rpc: Rpc;
  /** The time of the half-close. */
  closedAt = Infinity;
  isAccepted = false;
  hasResults = false;
  readonly #calls = new Map<number, PendingCall>();
  /** A stream does not live long enough for the index to wrap. */
  #nextIndex = 0;
  #epoch: string | undefined;
  #isCancelled = false;

  constructor(
    private readonly owner: StreamOwner,
    carrier: Carrier,
    readonly openedAt: number,
  ) {
    this.rpc = carrier.open(this);
  }

  get hasSent(): boolean {
    return this.#nextIndex > 0;
  }

  /** Registers the next call of the message that is about to be sent. */
  add(call: PendingCall): void {
    call.stream = this;
    call.index = this.#nextIndex++;
    this.#calls.set(call.index, call);
  }

  forget(index: number): void {
    this.#calls.delete(index);
  }

  /** Fails the calls whose deadline has passed, and returns the earliest deadline of the others. */
  expire(now: number): number {
    let earliest = Infinity;
    for (const call of this.#calls.values()) {
      if (!call.expire(now)) {
        earliest = Math.min(earliest, call.deadline);
      }
    }
    return earliest;
  }

  /** Cancels the RPC unless it has ended, and returns the calls without a result. */
  cancel(): PendingCall[] {
    this.#isCancelled = true;
    this.rpc.cancel();
    return [...this.#calls.values()];
  }

  accepted(hasSequences: boolean): void {
    this.isAccepted = true;
    this.owner.accepted(hasSequences);
  }

  drained(): void {
    this.owner.flushSoon();
  }

  received(message: Uint8Array): void {
    this.hasResults = true;
    // The node sends an epoch only once, but the router needs it until it has fetched that ring.
    this.#epoch = readResults(message, this)?.toString() ?? this.#epoch;
    if (this.#epoch !== undefined) {
      this.owner.announcements.epoch(this.#epoch);
    }
  }

  ended(error: ConnectError | undefined): void {
    if (!this.#isCancelled) {
      this.owner.ended(this, error);
    }
  }

  codecOf(index: number): Codec | undefined {
    return this.#calls.get(index)?.codec;
  }

  succeeded(index: number, response: unknown): void {
    this.#calls.get(index)?.succeed(response);
  }

  failed(index: number, status: Status): void {
    this.#calls.get(index)?.fail(errorOfStatus(status));
  }

  declined(index: number): void {
    this.#calls.get(index)?.sendUnary();
  }
}

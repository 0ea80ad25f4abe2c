// Automatic pipelining: the small calls to one node share messages. See "Pipelining" in clients/SPECIFICATION.md.
//
// A call waits in the queue until an RPC has capacity, and then in that RPC's `CallStream` until its result arrives. One
// timer serves all deadlines and streams, because a timer for each call would be a large part of the call's cost.

import { Code, ConnectError, type CallOptions as AttemptOptions } from "@connectrpc/connect";

import { CallStream, millisecondsUntil, PendingCall, type StreamOwner, type UnaryMethod } from "./call-stream.js";
import type { Stub } from "./calls.js";
import type { Carrier } from "./carrier.js";
import { CODECS, encodeCall, encodeMessage, isLarge, type Codec } from "./codec.js";
import { failureOf, mayBeTransport } from "./errors.js";
import { onAbort } from "./signals.js";
import { backgroundTimeout, time, type Timer } from "./time.js";

/** The header that carries the client's ring epoch in requests, and the server's epoch in responses if it differs. */
export const EPOCH_HEADER = "kvstore-epoch";

/** The limits of one message. */
const MESSAGE_CALLS_MAX = 128;
const MESSAGE_BYTES_MAX = 64 << 10;
/** The tag and the length of a call in its message. */
const CALL_HEAD_BYTES = 4;
/** How long calls wait for the response headers of a first stream. */
const HEADERS_WAIT_MS = 1_000;
/** How long calls stay unary after a node or a proxy has rejected the RPC. */
const PAUSE_MS = 10_000;
/** A stream is half-closed after this time without a call, and at this age. */
const IDLE_MS = 1_000;
const AGE_MAX_MS = 10_000;
/** How long a half-closed stream has to end by itself before it is cancelled, unless a call still waits for it. */
const LINGER_MS = 1_000;
/** Spaces the timer's passes over a large backlog, so that they take a small share of the time. */
const SCANNED_CALLS_PER_MS = 1_000;

/** Receives what the nodes announce on their streams. */
export interface Announcements {
  epoch(epoch: string): void;
  sequences(areAccepted: boolean): void;
}

export class Pipeline implements StreamOwner {
  /** The given stub, with the small calls pipelined. */
  readonly stub: Stub;
  /** The calls that have not been sent. Some may have been cancelled. */
  #queue: PendingCall[] = [];
  readonly #streams = new Set<CallStream>();
  /** The stream that takes new calls. */
  #current: CallStream | undefined;
  /** Whether response headers have shown that streams reach the node. While they are `late`, calls are unary. */
  #headers: "awaited" | "late" | "received" = "awaited";
  #pausedUntil = 0;
  #lastCallAt = 0;
  #isFlushDue = false;
  #isClosed = false;
  /** The number of calls in the queue and the streams. The streams keep the process running only while there are any. */
  #pending = 0;
  #timer: Timer | undefined;
  #timerAt = Infinity;

  constructor(
    stub: Stub,
    private readonly carrier: Carrier,
    readonly announcements: Announcements,
  ) {
    const methods = Object.entries(CODECS).map(([name, codec]) => {
      const unary = stub[name as keyof typeof CODECS] as UnaryMethod;
      return [name, (request: unknown, options: AttemptOptions) => this.#call(codec, unary, request, options)];
    });
    this.stub = { ...stub, ...Object.fromEntries(methods) };
  }

  /** True if a call would join a message that is about to be sent. */
  get isGathering(): boolean {
    return this.#isFlushDue;
  }

  close(): void {
    this.#isClosed = true;
    const error = new ConnectError("the connection is closed", Code.Canceled);
    for (const call of [...this.#takeQueue(), ...[...this.#streams].flatMap((stream) => this.#remove(stream))]) {
      call.fail(error);
    }
    time.clearTimeout(this.#timer);
  }

  #call(codec: Codec, unary: UnaryMethod, request: unknown, options: AttemptOptions): Promise<unknown> {
    const { timeoutMs, signal, headers } = options;
    const now = time.now();
    if (timeoutMs === undefined || now < this.#pausedUntil || this.#isClosed || signal?.aborted || !isPlain(headers) || isLarge(request)) {
      return unary(request, options);
    }

    return new Promise((resolve, reject) => {
      const call = new PendingCall(this, codec, unary, request, options, now + timeoutMs, resolve, reject);
      if (signal !== undefined) {
        call.forgetSignal = onAbort(signal, () => call.abandon(ConnectError.from(signal.reason, Code.Canceled)));
      }

      this.#queue.push(call);
      this.#lastCallAt = now;
      this.#wakeAt(call.deadline, now);
      if (this.#pending++ === 0) {
        this.#hold(true);
      }
      this.flushSoon();
    });
  }

  callLeft(): void {
    if (--this.#pending === 0) {
      this.#hold(false);
    }
  }

  #hold(isHeld: boolean): void {
    for (const { rpc } of this.#streams) {
      rpc.hold(isHeld);
    }
  }

  flushSoon(): void {
    if (!this.#isFlushDue && this.#queue.length > 0) {
      this.#isFlushDue = true;
      this.carrier.defer(this.#flush);
    }
  }

  readonly #flush = (): void => {
    this.#isFlushDue = false;
    const now = time.now();
    const isLone = !this.carrier.isStreaming && this.#queue.length === 1;
    if (isLone || now < this.#pausedUntil) {
      this.#takeQueue().forEach((call) => call.sendUnary());
      return;
    }

    let sent = 0;
    while (sent < this.#queue.length) {
      const stream = this.#streamFor(now);
      if (this.#headers === "late") {
        this.#takeQueue().forEach((call) => call.sendUnary());
        return;
      }
      if (!stream.rpc.hasCapacity || (this.carrier.isStreaming && this.#headers === "awaited")) {
        break;
      }

      sent = this.#sendMessage(stream, sent, now);
      if (!this.carrier.isStreaming) {
        this.#halfClose(stream, now);
      }
    }
    if (sent > 0) {
      this.#queue = this.#queue.slice(sent);
    }
  };

  /** Sends one message with the queued calls from `start`, and returns the position of the first call that remains. */
  #sendMessage(stream: CallStream, start: number, now: number): number {
    const queue = this.#queue;
    const calls: Uint8Array[] = [];
    let next = start;
    for (let bytes = 0; next < queue.length && calls.length < MESSAGE_CALLS_MAX; next++) {
      const call = queue[next] as PendingCall;
      if (call.hasLeft || call.expire(now)) {
        continue;
      }

      const encoded = encodeCall(call, millisecondsUntil(call.deadline, now));
      if (encoded === undefined) {
        call.sendUnary();
        continue;
      }
      bytes += encoded.length + CALL_HEAD_BYTES;
      if (bytes > MESSAGE_BYTES_MAX) {
        break;
      }
      stream.add(call);
      calls.push(encoded);
    }

    if (calls.length > 0) {
      stream.rpc.send(encodeMessage(calls));
    }
    return next;
  }

  /** Returns the stream for new calls, and replaces it first if necessary. */
  #streamFor(now: number): CallStream {
    if (this.#current !== undefined && (now >= this.#current.openedAt + AGE_MAX_MS || !this.#current.rpc.isCurrent)) {
      this.#halfClose(this.#current, now);
    }
    if (this.#current === undefined) {
      this.#current = new CallStream(this, this.carrier, now);
      this.#current.rpc.hold(this.#pending > 0);
      this.#streams.add(this.#current);
      this.#wakeAt(now + Math.min(HEADERS_WAIT_MS, IDLE_MS), now);
    }
    return this.#current;
  }

  #halfClose(stream: CallStream, now: number): void {
    this.#current = undefined;
    if (stream.hasSent) {
      stream.closedAt = now;
      stream.rpc.halfClose();
    } else {
      // A proxy that buffers requests would forward a half-closed stream, whose headers would then seem to prove streaming.
      this.#remove(stream);
    }
  }

  /** Cancels a stream, and returns its calls without a result. */
  #remove(stream: CallStream): PendingCall[] {
    this.#streams.delete(stream);
    if (this.#current === stream) {
      this.#current = undefined;
    }
    return stream.cancel();
  }

  #takeQueue(): PendingCall[] {
    const queue = this.#queue;
    this.#queue = [];
    return queue;
  }

  accepted(hasSequences: boolean): void {
    this.#headers = "received";
    this.announcements.sequences(hasSequences);
    this.flushSoon();
  }

  ended(stream: CallStream, error: ConnectError | undefined): void {
    const wasCurrent = stream === this.#current;
    const sent = this.#remove(stream);
    const failure = error && failureOf(error, false);
    if (error !== undefined && failure?.unsent) {
      [...sent, ...(wasCurrent ? this.#takeQueue() : [])].forEach((call) => call.fail(error));
      return;
    }

    // A node sends a reason only if it has not started the remaining calls. A proxy's rejection comes before any result.
    const isRejected = error !== undefined && (failure?.error.reason !== "" || (!stream.hasResults && !mayBeTransport(error.code)));
    const isUnproven = this.carrier.isStreaming && this.#headers !== "received";
    if (isUnproven || (isRejected && !stream.hasResults)) {
      this.#pausedUntil = time.now() + PAUSE_MS;
    }
    if (this.carrier.isStreaming && !stream.isAccepted && !isUnproven) {
      this.#headers = "awaited";
    }

    for (const call of sent) {
      if (isRejected) {
        call.sendUnary();
      } else {
        call.fail(error !== undefined && mayBeTransport(error.code) ? error : new ConnectError("the stream ended without the call's result", Code.Unavailable));
      }
    }
    this.flushSoon();
  }

  /** Makes the timer run no later than `at`. */
  #wakeAt(at: number, now: number): void {
    if (at < this.#timerAt) {
      time.clearTimeout(this.#timer);
      this.#timerAt = at;
      this.#timer = backgroundTimeout(this.#tick, millisecondsUntil(at, now));
    }
  }

  readonly #tick = (): void => {
    const now = time.now();
    this.#timerAt = Infinity;
    const next = Math.min(this.#expireQueue(now), ...[...this.#streams].map((stream) => this.#maintain(stream, now)));
    this.#wakeAt(Math.max(next, now + this.#pending / SCANNED_CALLS_PER_MS), now);
    this.flushSoon();
  };

  /** Removes the calls that no longer wait from the queue, and returns the earliest deadline of the others. */
  #expireQueue(now: number): number {
    const length = this.#queue.length;
    this.#queue = this.#queue.filter((call) => !call.hasLeft && !call.expire(now));
    if (this.#queue.length < length) {
      this.#current?.rpc.abandoned();
    }
    return this.#queue.reduce((earliest, call) => Math.min(earliest, call.deadline), Infinity);
  }

  /** Applies the time limits of a stream and its calls, and returns the time of the next one. */
  #maintain(stream: CallStream, now: number): number {
    const deadline = stream.expire(now);
    if (stream === this.#current) {
      const lateAt = this.#headers === "awaited" ? stream.openedAt + HEADERS_WAIT_MS : Infinity;
      if (now >= lateAt) {
        this.#headers = "late";
      }

      const idleAt = (this.#queue.length > 0 ? now : this.#lastCallAt) + IDLE_MS;
      const closeAt = Math.min(idleAt, stream.openedAt + AGE_MAX_MS);
      if (now < closeAt) {
        return Math.min(deadline, closeAt, now < lateAt ? lateAt : Infinity);
      }
      this.#halfClose(stream, now);
    }

    if (deadline === Infinity && now >= stream.closedAt + LINGER_MS) {
      this.#remove(stream);
    }
    return this.#streams.has(stream) ? Math.min(deadline, now + LINGER_MS) : Infinity;
  }
}

/** False if the caller has given the call headers that a PipelinedCall has no field for. */
function isPlain(headers: HeadersInit | undefined): boolean {
  const values = headers as Record<string, unknown> | undefined;
  for (const name in values) {
    if (name !== EPOCH_HEADER && !((name === "traceparent" || name === "tracestate") && typeof values[name] === "string")) {
      return false;
    }
  }
  return true;
}

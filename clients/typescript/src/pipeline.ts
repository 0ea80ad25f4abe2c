// Automatic pipelining: concurrent small calls to one node share a Pipeline RPC. See "Pipelining" in
// clients/SPECIFICATION.md.

import { create, fromBinary, toBinary, type DescMethodUnary, type MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError, createClient, type Transport, type UnaryResponse } from "@connectrpc/connect";

import { KvService, PipelineService, type PipelineRequest, type PipelineResponse } from "../gen/kvstore/v1/kv_pb.js";
import type { Channel } from "./calls.js";
import { errorOfStatus, mayBeTransport } from "./errors.js";

/** The header that carries the client's ring epoch in requests, and the server's epoch in responses if it differs. */
export const EPOCH_HEADER = "kvstore-epoch";
/** The response header with which a node offers pipelining. */
const OFFER_HEADER = "kvstore-pipeline";
/** A larger request has its own RPC. */
const CALL_BYTES_MAX = 4 << 10;
/** The limits of one message. */
const MESSAGE_CALLS_MAX = 128;
const MESSAGE_BYTES_MAX = 64 << 10;
/** How long calls stay unary after a node or a proxy has rejected the RPC. */
const PAUSE_MS = 10_000;

const { get, put, patch, touch } = KvService.method;
const METHODS: ReadonlySet<unknown> = new Set([get, put, KvService.method.delete, patch, touch]);

/** The headers of a call: none, or only the epoch. */
export type PlainHeaders = Readonly<Record<string, string>> | undefined;

/** How a channel runs Pipeline RPCs. */
export interface PipelineTransport {
  /** Calls `flush` once the callers that are ready to run have made their calls. */
  defer(flush: () => void): void;
  /** Runs the RPC, and passes each message to `receive` with the response headers. */
  send(request: PipelineRequest, timeoutMs: number, headers: PlainHeaders, receive: Receiver): Promise<void>;
}

type Receiver = (message: PipelineResponse, header: Headers) => void;
type Unary = Parameters<Transport["unary"]>;

/** A call that shares a message. */
interface QueuedCall {
  readonly method: DescMethodUnary;
  readonly request: Uint8Array;
  readonly deadline: number;
  readonly headers: PlainHeaders;
  isDone: boolean;
  /** Ends the call. With `undefined`, it was not started and must be sent as a unary RPC. */
  readonly settle: (reply: UnaryResponse | ConnectError | undefined) => void;
}

/** Runs Pipeline RPCs over a Connect transport. */
export function overTransport(transport: Transport, defer: PipelineTransport["defer"]): PipelineTransport {
  const service = createClient(PipelineService, transport);
  return {
    defer,
    async send(request, timeoutMs, headers, receive) {
      let header = new Headers();
      const onHeader = (received: Headers): void => {
        header = received;
      };
      for await (const message of service.pipeline(request, { timeoutMs, onHeader, headers: headers ?? {} })) {
        receive(message, header);
      }
    },
  };
}

/** Returns a channel that combines the concurrent small calls of `channel`, if that can run Pipeline RPCs. */
export function pipelined(channel: Channel): Channel {
  if (channel.pipelines === undefined) {
    return channel;
  }
  const transport = new Pipeline(channel.transport, channel.pipelines);
  return { ...channel, transport, isGathering: () => transport.isGathering };
}

class Pipeline implements Transport {
  /** The number of small calls in flight, whether pipelined or not. */
  #inFlight = 0;
  /** The calls for the next message. While there are any, a flush is due. */
  #queue: QueuedCall[] = [];
  #isOffered = false;
  #pausedUntil = 0;
  /** True if the last flush had several calls. Their callers resume together, so the first is not alone for long. */
  #wasShared = false;
  readonly #noTrailer = new Headers();
  readonly stream: Transport["stream"];

  constructor(
    private readonly transport: Transport,
    private readonly pipelines: PipelineTransport,
  ) {
    this.stream = (...given) => transport.stream(...given);
  }

  get isGathering(): boolean {
    return this.#queue.length > 0;
  }

  readonly unary = ((...given: Unary) => (METHODS.has(given[0]) ? this.#call(given) : this.transport.unary(...given))) as Transport["unary"];

  async #call(given: Unary): Promise<UnaryResponse> {
    const [method, signal, timeoutMs, headers, input] = given;
    const isAlone = this.#inFlight++ === 0 && !this.#wasShared;
    try {
      if (!isAlone && this.#isOffered && timeoutMs !== undefined && isPlain(headers) && !isLarge(input)) {
        const deadline = performance.now() + timeoutMs;
        const response = await this.#share(method, input, deadline, headers, signal);
        if (response !== undefined) {
          return response;
        }
        given[2] = millisecondsUntil(deadline, performance.now());
      }

      const response = await this.transport.unary(...given);
      this.#isOffered ||= response.header.has(OFFER_HEADER) && performance.now() >= this.#pausedUntil;
      return response;
    } finally {
      this.#inFlight--;
    }
  }

  /** Adds a call to the next message. Yields `undefined` if it must be sent as a unary RPC. */
  #share(method: Unary[0], input: Unary[4], deadline: number, headers: PlainHeaders, signal?: AbortSignal): Promise<UnaryResponse | undefined> | undefined {
    const request = toBinary(method.input, create(method.input, input));
    if (request.length > CALL_BYTES_MAX || signal?.aborted) {
      return undefined;
    }

    return new Promise((resolve, reject) => {
      const abort = (): void => settle(ConnectError.from(signal?.reason, Code.Canceled));
      const settle: QueuedCall["settle"] = (reply) => {
        call.isDone = true;
        signal?.removeEventListener("abort", abort);
        if (reply instanceof Error) {
          reject(reply);
        } else {
          resolve(reply);
        }
      };
      const call: QueuedCall = { method, request, deadline, headers, isDone: false, settle };

      signal?.addEventListener("abort", abort);
      if (this.#queue.push(call) === 1) {
        this.pipelines.defer(this.#flush);
      }
    });
  }

  readonly #flush = (): void => {
    const calls = this.#queue.filter((call) => !call.isDone);
    this.#queue = [];
    this.#wasShared = calls.length > 1;

    let start = 0;
    let bytes = 0;
    calls.forEach(({ request }, index) => {
      if (index - start === MESSAGE_CALLS_MAX || bytes + request.length > MESSAGE_BYTES_MAX) {
        void this.#send(calls.slice(start, index));
        [start, bytes] = [index, 0];
      }
      bytes += request.length;
    });
    void this.#send(calls.slice(start));
  };

  /** Sends one message, and settles each of its calls. */
  async #send(calls: QueuedCall[]): Promise<void> {
    const rest = calls.length > 1 ? await this.#exchange(calls) : undefined;
    for (const call of calls) {
      if (!call.isDone) {
        call.settle(rest);
      }
    }
  }

  /** Runs the RPC. Returns the error for the calls without a result, or `undefined` if they were not started. */
  async #exchange(calls: QueuedCall[]): Promise<ConnectError | undefined> {
    const now = performance.now();
    const request: PipelineRequest = {
      $typeName: "kvstore.v1.PipelineRequest",
      calls: calls.map(({ method, request, deadline }) => ({
        $typeName: "kvstore.v1.PipelinedCall",
        method: method.name,
        request,
        timeoutMs: millisecondsUntil(deadline, now),
      })),
    };

    let hasResults = false;
    const receive: Receiver = (message, header) => {
      hasResults = true;
      this.#receive(calls, message, header);
    };

    const stopExpiry = expireAtDeadlines(calls);
    try {
      await this.pipelines.send(request, Math.max(...request.calls.map((call) => call.timeoutMs)), calls[0]?.headers, receive);
      return calls.every((call) => call.isDone) ? undefined : noResult();
    } catch (thrown) {
      return hasResults ? noResult() : this.#failed(ConnectError.from(thrown));
    } finally {
      stopExpiry();
    }
  }

  #receive(calls: QueuedCall[], { results }: PipelineResponse, header: Headers): void {
    for (const { index, outcome } of results) {
      const call = calls[index];
      if (call === undefined || call.isDone || outcome.case === undefined) {
        continue;
      }

      if (outcome.case === "response") {
        const { method } = call;
        const message = fromBinary(method.output, outcome.value);
        call.settle({ stream: false, service: method.parent, method, header, message, trailer: this.#noTrailer });
      } else {
        call.settle(outcome.case === "status" ? errorOfStatus(outcome.value, header) : undefined);
      }
    }
  }

  /** Handles an error before the first result. */
  #failed(error: ConnectError): ConnectError | undefined {
    if (mayBeTransport(error.code)) {
      return error;
    }

    // The RPC was rejected, so no call has started.
    this.#isOffered = false;
    this.#pausedUntil = performance.now() + PAUSE_MS;
    return undefined;
  }
}

function noResult(): ConnectError {
  return new ConnectError("the pipeline ended without the call's result", Code.Unavailable);
}

/** Never returns 0, which means "no timeout". */
function millisecondsUntil(deadline: number, now: number): number {
  return Math.max(Math.ceil(deadline - now), 1);
}

/** Ends `calls` at their deadlines, with one timer for all of them. Returns a function that stops the timer. */
function expireAtDeadlines(calls: readonly QueuedCall[]): () => void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const expire = (): void => {
    const now = performance.now();
    let next = Infinity;
    for (const call of calls) {
      if (!call.isDone && call.deadline <= now) {
        call.settle(new ConnectError("the operation timed out", Code.DeadlineExceeded));
      }
      next = call.isDone ? next : Math.min(next, call.deadline);
    }
    timer = next < Infinity ? setTimeout(expire, millisecondsUntil(next, now)) : undefined;
  };

  expire();
  return () => clearTimeout(timer);
}

/** False if the caller has given the call its own headers. */
export function isPlain(headers: HeadersInit | undefined): headers is PlainHeaders {
  for (const name in headers) {
    if (name !== EPOCH_HEADER) {
      return false;
    }
  }
  return !(headers instanceof Headers);
}

/** Recognizes most large requests without encoding them. */
function isLarge(input: MessageInitShape<DescMethodUnary["input"]>): boolean {
  const { content, patch } = input as Record<string, { value?: { length: number } } | undefined>;
  return ((content ?? patch)?.value?.length ?? 0) > CALL_BYTES_MAX;
}

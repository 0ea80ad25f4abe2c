// The RPCs that carry pipelined calls, as `Pipeline` sees them, and their implementation for a Connect transport.

import { fromBinary, toBinary } from "@bufbuild/protobuf";
import { ConnectError, createClient, type Client, type Transport } from "@connectrpc/connect";

import { PipelineRequestSchema, PipelineResponseSchema, PipelineService } from "../gen/kvstore/v1/kv_pb.js";

/** How a channel carries pipelined calls. */
export interface Carrier {
  /** True if an RPC takes any number of messages (Multiplex), and false if it takes one (Pipeline). */
  readonly isStreaming: boolean;
  /** Calls `flush` once the callers that are ready to run have made their calls. */
  defer(flush: () => void): void;
  /** Starts an RPC. The listener is never called before this method returns. */
  open(listener: RpcListener): Rpc;
}

export interface Rpc {
  /** False while a message would only be buffered. */
  readonly hasCapacity: boolean;
  /** False once the RPC's connection or credential has been replaced. */
  readonly isCurrent: boolean;
  /** Sends an encoded PipelineRequest. */
  send(message: Uint8Array): void;
  halfClose(): void;
  cancel(): void;
  /** Reports that a call has timed out or was cancelled, which may mean that the connection is dead. */
  abandoned(): void;
  /** Sets whether the RPC keeps the process running. */
  hold(isHeld: boolean): void;
}

export interface RpcListener {
  /** The node has accepted a stream, and has announced whether the cluster accepts sequenced request ids. */
  accepted(hasSequences: boolean): void;
  /** The RPC has capacity again. */
  drained(): void;
  /** Receives an encoded PipelineResponse. It throws if the message is malformed. */
  received(message: Uint8Array): void;
  ended(error: ConnectError | undefined): void;
}

/** Sends each message as a Pipeline RPC, because browsers, HTTP/1.1 and an unknown transport cannot stream requests. */
export function pipelineCarrier(transport: Transport, defer: Carrier["defer"] = afterMicrotask): Carrier {
  const service = createClient(PipelineService, transport);
  return { isStreaming: false, defer, open: (listener) => new PipelineRpc(service, listener) };
}

/** Uses a promise, because fake timers replace `queueMicrotask`. */
function afterMicrotask(flush: () => void): void {
  void Promise.resolve().then(flush);
}

class PipelineRpc implements Rpc {
  readonly hasCapacity = true;
  readonly isCurrent = true;
  readonly #stop = new AbortController();

  constructor(
    private readonly service: Client<typeof PipelineService>,
    private readonly listener: RpcListener,
  ) {}

  send(message: Uint8Array): void {
    this.#run(message).then(
      () => this.listener.ended(undefined),
      (thrown: unknown) => this.listener.ended(ConnectError.from(thrown)),
    );
  }

  halfClose(): void {}

  cancel(): void {
    this.#stop.abort();
  }

  abandoned(): void {}

  hold(): void {}

  async #run(message: Uint8Array): Promise<void> {
    const request = fromBinary(PipelineRequestSchema, message);
    const timeoutMs = Math.max(...request.calls.map((call) => call.timeoutMs));
    for await (const response of this.service.pipeline(request, { timeoutMs, signal: this.#stop.signal })) {
      this.listener.received(toBinary(PipelineResponseSchema, response));
    }
  }
}

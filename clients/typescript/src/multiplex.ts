// The Multiplex RPC, directly on a Node HTTP/2 stream.

import type { ClientHttp2Stream } from "node:http2";
import { scheduler } from "node:timers/promises";

import { Code, ConnectError } from "@connectrpc/connect";

import { PipelineService } from "../gen/kvstore/v1/kv_pb.js";
import type { Carrier, Rpc, RpcListener } from "./carrier.js";
import type { Connection } from "./connection.js";
import { frame, readResponse, requestHeaders } from "./framing.js";
import type { Token } from "./login.js";
import { cancelStream, type Session } from "./session.js";

/** The response header with which a node announces that the cluster accepts sequenced request ids. */
const SEQUENCES_HEADER = "kvstore-sequences";

/**
 * Runs `flush` after the event loop has handled all pending I/O, so that the calls of several incoming requests share a
 * message. Unlike `setImmediate`, this works even if fake timers were installed before the client was loaded.
 */
export function afterIo(flush: () => void): void {
  void scheduler.yield().then(flush);
}

export function multiplexCarrier(connection: Connection, token: Token | undefined): Carrier {
  return { isStreaming: true, defer: afterIo, open: (listener) => new MultiplexRpc(connection, token, listener) };
}

class MultiplexRpc implements Rpc {
  readonly #sentToken: string | undefined;
  #session: Session | undefined;
  #stream: ClientHttp2Stream | undefined;
  #hasEnded = false;
  #isHeld = false;

  constructor(
    private readonly connection: Connection,
    private readonly token: Token | undefined,
    private readonly listener: RpcListener,
  ) {
    this.#sentToken = token?.();
    this.#open().catch(this.#end);
  }

  get hasCapacity(): boolean {
    return this.#stream?.writable === true && !this.#stream.writableNeedDrain;
  }

  get isCurrent(): boolean {
    // Before the stream is open, its own failure reports a broken session.
    return this.#stream === undefined || (this.connection.isCurrent(this.#session as Session) && this.token?.() === this.#sentToken);
  }

  send(message: Uint8Array): void {
    this.#stream?.write(frame(message));
  }

  halfClose(): void {
    this.#stream?.end();
  }

  cancel(): void {
    this.#hasEnded = true;
    this.hold(false);
    if (this.#stream !== undefined) {
      cancelStream(this.#stream);
    }
  }

  abandoned(): void {
    this.#session?.abandoned();
  }

  hold(isHeld: boolean): void {
    this.#session?.hold(Number(isHeld) - Number(this.#isHeld));
    this.#isHeld = isHeld;
  }

  async #open(): Promise<void> {
    const { listener } = this;
    const session = this.connection.session();
    this.#session = session;
    const stream = await session.request(requestHeaders(PipelineService.method.multiplex, this.#sentToken), {}, true);
    this.#stream = stream.on("error", this.#end).on("drain", () => listener.drained());
    if (this.#hasEnded) {
      return cancelStream(stream);
    }

    readResponse(stream, {
      accepted: (header) => listener.accepted(header.has(SEQUENCES_HEADER)),
      received: (message) => {
        session.heard();
        listener.received(message);
      },
      ended: this.#end,
    });
    listener.drained();
  }

  readonly #end = (thrown?: unknown): void => {
    if (!this.#hasEnded) {
      this.#hasEnded = true;
      this.listener.ended(thrown === undefined ? undefined : ConnectError.from(thrown, Code.Unavailable));
    }
  };
}

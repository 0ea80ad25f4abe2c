// The HTTP/2 connections to one node.
//
// A server limits the concurrent streams of a connection, and Node queues further requests without an error. Watches
// therefore have their own connections, so that unary calls never wait behind them, and each connection carries a
// limited number of streams.

import type { ClientHttp2Stream, Http2Session } from "node:http2";

import { Code, ConnectError } from "@connectrpc/connect";

import type { Connection } from "./connection.js";
import { backgroundTimeout, time, type Timer } from "./time.js";

/** The lowest stream limit that RFC 9113 recommends, and the default of many proxies. */
const STREAMS_PER_CONNECTION = 100;
/** A connection that has carried no stream for this long is closed. */
const IDLE_MS = 30_000;
/** The paths of the calls that can stay open for a long time. */
const LONG_LIVED = /\/kvstore\.v1\.KvService\/(Watch|Session|Poll)$/;

/** A connection for streams. */
interface StreamConnection {
  readonly connection: Connection;
  /** The number of streams that are open or being opened. */
  reserved: number;
  idleTimer?: Timer;
}

/** A session manager for Connect that assigns each request to a connection. */
export class ConnectionPool {
  /** The connection for unary calls, and for the short-lived Multiplex streams. */
  readonly unary: Connection;
  readonly #streaming = new Set<StreamConnection>();
  /** The streams of each session, in the order in which they were opened. */
  readonly #streams = new WeakMap<Http2Session, Set<ClientHttp2Stream>>();
  /** The number of streams per connection. It follows the server's limit if that is lower than the default. */
  #limit = STREAMS_PER_CONNECTION;

  constructor(
    private readonly open: (isUnary: boolean) => Connection,
    private readonly idleMs = IDLE_MS,
  ) {
    this.unary = open(true);
  }

  get authority(): string {
    return this.unary.authority;
  }

  async request(...given: Parameters<Connection["request"]>): Promise<ClientHttp2Stream> {
    const [, path] = given;
    if (!LONG_LIVED.test(path)) {
      return this.unary.request(...given);
    }
    const pooled = this.#reserve();
    const stream = await pooled.connection.request(...given).catch((error: unknown) => {
      this.#release(pooled);
      throw error;
    });
    stream.once("close", () => this.#release(pooled));
    if (stream.session !== undefined) {
      const streams = this.#streams.get(stream.session) ?? this.#followLimit(stream.session);
      streams.add(stream);
      stream.once("close", () => streams.delete(stream));
    }
    return stream;
  }

  /** Connect calls this for its own keepalive pings. `Session` does not need it. */
  notifyResponseByteRead(): void {}

  /** Closes all connections. */
  abort(): void {
    this.unary.abort();
    this.#streaming.forEach((pooled) => this.#close(pooled));
  }

  /** Counts a stream on the first connection with capacity, so that later connections become idle, or on a new one. */
  #reserve(): StreamConnection {
    const pooled = [...this.#streaming].find(({ reserved }) => reserved < this.#limit) ?? { connection: this.open(false), reserved: 0 };
    this.#streaming.add(pooled);
    time.clearTimeout(pooled.idleTimer);
    pooled.reserved++;
    return pooled;
  }

  #release(pooled: StreamConnection): void {
    if (--pooled.reserved === 0 && this.#streaming.has(pooled)) {
      pooled.idleTimer = backgroundTimeout(() => this.#close(pooled), this.idleMs);
    }
  }

  #close(pooled: StreamConnection): void {
    time.clearTimeout(pooled.idleTimer);
    this.#streaming.delete(pooled);
    pooled.connection.abort();
  }

  /**
   * Adopts the server's stream limit when its settings arrive. Streams beyond that limit, which were opened before it
   * was known, fail with a retryable error, so that their watch moves to another connection.
   */
  #followLimit(session: Http2Session): Set<ClientHttp2Stream> {
    const streams = new Set<ClientHttp2Stream>();
    this.#streams.set(session, streams);
    session.on("remoteSettings", ({ maxConcurrentStreams = Infinity }) => {
      this.#limit = Math.max(1, Math.min(maxConcurrentStreams, STREAMS_PER_CONNECTION));
      const message = `the server allows only ${maxConcurrentStreams} streams per connection`;
      [...streams].slice(this.#limit).forEach((stream) => stream.destroy(new ConnectError(message, Code.Unavailable)));
    });
    return streams;
  }
}

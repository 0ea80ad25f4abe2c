// One HTTP/2 connection to a node, with keepalive pings.
//
// The pings and timers of `Http2SessionManager` are disabled, because it restarts them when a stream ends, even after
// the connection has closed. A late `ping` then throws and crashes the process. The pings here stop with the
// connection.

import http2, { type ClientHttp2Session, type ClientHttp2Stream } from "node:http2";
import type net from "node:net";

import { Code, ConnectError } from "@connectrpc/connect";
import { Http2SessionManager } from "@connectrpc/connect-node";

const KEEP_ALIVE_MS = 20_000;
/**
 * The connection is closed if a ping takes this long. It does not exceed the default deadline, so that a call notices.
 */
const PING_TIMEOUT_MS = 5_000;

export class Connection extends Http2SessionManager {
  readonly #alive = new WeakSet<ClientHttp2Session>();
  #pauseMs: number;

  constructor(
    endpoint: string,
    createConnection: (url: URL) => net.Socket,
    keepAliveMs = KEEP_ALIVE_MS,
    private readonly pingTimeoutMs = PING_TIMEOUT_MS,
  ) {
    super(endpoint, { idleConnectionTimeoutMs: Infinity }, { createConnection });
    this.#pauseMs = keepAliveMs;
  }

  override async request(...given: Parameters<Http2SessionManager["request"]>): Promise<ClientHttp2Stream> {
    const stream = await super.request(...given);
    const { session } = stream;
    if (session !== undefined && !this.#alive.has(session as ClientHttp2Session)) {
      this.#keepAlive(session as ClientHttp2Session);
    }
    return stream;
  }

  /** Sends pings until the connection ends. A ping timeout closes the connection. */
  #keepAlive(session: ClientHttp2Session): void {
    this.#alive.add(session);
    let timer: NodeJS.Timeout;
    const late = (): void => {
      session.destroy(new ConnectError("the keepalive ping timed out", Code.Unavailable), http2.constants.NGHTTP2_CANCEL);
    };
    const ping = (): void => {
      if (session.destroyed) {
        return;
      }
      timer = setTimeout(late, this.pingTimeoutMs).unref();
      session.ping((error) => {
        clearTimeout(timer);
        if (error === null) {
          pause();
        }
      });
    };
    const pause = (): void => {
      timer = setTimeout(ping, this.#pauseMs).unref();
    };
    session.once("close", () => clearTimeout(timer));
    // The manager handles errors only until it is aborted. A later error must not crash the process.
    session.on("error", () => undefined);
    session.once("goaway", (_code: number, _last: number, why?: Buffer) => {
      // A proxy that limits pings sends this reason, and expects the client to ping less often.
      if (why?.toString() === "too_many_pings") {
        this.#pauseMs *= 2;
      }
    });
    pause();
  }
}

// An HTTP/2 connection to a node. It replaces its session when that has ended, seems dead or has old certificates, and
// an old session closes after its last stream. Node only.

import type { ClientHttp2Stream, ClientSessionRequestOptions, OutgoingHttpHeaders } from "node:http2";
import type net from "node:net";

import { Code, ConnectError } from "@connectrpc/connect";

import type { Certificates } from "./security.js";
import { Session, type SessionSettings } from "./session.js";

const KEEP_ALIVE_MS = 20_000;
/** A session is closed if a ping takes this long. It does not exceed the default deadline, so that a call notices. */
const PING_TIMEOUT_MS = 5_000;

export interface ConnectionOptions extends Partial<SessionSettings> {
  /** Returns the same object until the client's certificates change. */
  readonly certificates?: () => Certificates | undefined;
}

export class Connection {
  readonly authority: string;
  readonly #settings: SessionSettings;
  readonly #sessions = new Set<Session>();
  #current: Session | undefined;
  /** The certificates of the current session. */
  #certificates: Certificates | undefined;
  #isAborted = false;

  constructor(
    endpoint: string,
    private readonly createSocket: (url: URL) => net.Socket,
    private readonly options: ConnectionOptions = {},
  ) {
    const { keepAliveMs = KEEP_ALIVE_MS, pingTimeoutMs = PING_TIMEOUT_MS, windowBytes } = options;
    this.authority = new URL(endpoint).origin;
    this.#settings = { keepAliveMs, pingTimeoutMs, windowBytes };
  }

  /** Returns the session for a new request, and opens one if necessary. */
  session(): Session {
    if (this.#isAborted) {
      throw new ConnectError("the connection is closed", Code.Canceled);
    }
    if (this.#current !== undefined && this.isCurrent(this.#current)) {
      return this.#current;
    }

    this.#current?.retire();
    const socket = this.createSocket(new URL(this.authority));
    const session: Session = new Session(this.authority, socket, this.#settings, () => this.#sessions.delete(session));
    this.#sessions.add(session);
    this.#current = session;
    this.#certificates = this.options.certificates?.();
    return session;
  }

  /** True if new requests still use `session`. */
  isCurrent(session: Session): boolean {
    return session === this.#current && session.isUsable && this.#certificates === this.options.certificates?.();
  }

  async request(method: string, path: string, headers: OutgoingHttpHeaders, options: ClientSessionRequestOptions): Promise<ClientHttp2Stream> {
    return this.session().request({ ...headers, ":method": method, ":path": path }, options);
  }

  /** Closes all sessions, and opens no more. */
  abort(): void {
    this.#isAborted = true;
    this.#sessions.forEach((session) => session.destroy());
  }
}

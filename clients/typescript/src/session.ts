// One HTTP/2 session with a node: its keepalive pings, and the signs that it is dead. Node only.

import http2, { constants, type ClientHttp2Session, type ClientHttp2Stream, type ClientSessionRequestOptions, type OutgoingHttpHeaders } from "node:http2";
import type net from "node:net";

import { Code, ConnectError } from "@connectrpc/connect";

import { backgroundTimeout, peerTimeout, time } from "./time.js";

/**
 * Disables Node's limit of 10 MB per session, above which all streams fail with ENHANCE_YOUR_CALM. In some releases, such
 * as 26.2, unsent request data counts against that limit even after its stream was reset, so any limit would eventually
 * break a session for good. The calls' deadlines bound the memory that is really in use.
 */
const SESSION_MEGABYTES_MAX = 0xffff_ffff;
/** A session that has been silent for this long is replaced when a call gives up on it. */
const SUSPECT_SILENCE_MS = 1_000;
/** Leaves room for the requests that are waiting when the session is replaced. */
const STREAM_ID_MAX = 2 ** 31 - 2 ** 20;

/** The settings that the sessions of one connection share. */
export interface SessionSettings {
  /** The pause between pings. It doubles if a proxy objects to the pings. */
  keepAliveMs: number;
  readonly pingTimeoutMs: number;
  /** The receive window of each stream, if HTTP/2's default of 64 KiB is too small. */
  readonly windowBytes: number | undefined;
}

export class Session {
  readonly #session: ClientHttp2Session;
  readonly #connected: Promise<void>;
  /** The number of streams that are open or being opened. */
  #streams = 0;
  #holds = 0;
  /** Uses the wall clock, because the monotonic clock stands still while a machine sleeps. */
  #heardAt = time.wall();
  #isRetired = false;
  #stopTimer = (): void => {};

  constructor(
    authority: string,
    private readonly socket: net.Socket,
    private readonly settings: SessionSettings,
    onClose: () => void,
  ) {
    const { windowBytes } = settings;
    const session = http2.connect(authority, {
      createConnection: () => socket,
      maxSessionMemory: SESSION_MEGABYTES_MAX,
      settings: windowBytes === undefined ? {} : { initialWindowSize: windowBytes },
    });
    this.#session = session;

    this.#connected = new Promise((resolve, reject) => {
      session.once("connect", () => resolve(this.#start()));
      // This listener stays, so that a later error does not crash the process.
      session.on("error", (error) => reject(ConnectError.from(error, Code.Unavailable)));
      session.once("close", () => reject(new ConnectError("the connection closed", Code.Unavailable)));
    });
    this.#connected.catch(() => undefined);

    session.once("close", () => {
      this.#stopTimer();
      onClose();
    });
    session.once("goaway", (_code: number, _last: number, why?: Buffer) => {
      // A proxy that limits pings sends this reason, and expects the client to ping less often.
      if (why?.toString() === "too_many_pings") {
        settings.keepAliveMs *= 2;
      }
    });
  }

  /**
   * False if new calls need another session. A session that has missed its pings belongs to a process that was suspended,
   * and a gateway may have forgotten it in the meantime.
   */
  get isUsable(): boolean {
    const { keepAliveMs, pingTimeoutMs } = this.settings;
    return !this.#isRetired && !this.#session.closed && !this.#session.destroyed && this.#silenceMs() <= keepAliveMs + pingTimeoutMs;
  }

  /** Opens a stream once the session is connected. A background stream does not keep the process running. */
  async request(headers: OutgoingHttpHeaders, options: ClientSessionRequestOptions = {}, isBackground = false): Promise<ClientHttp2Stream> {
    this.#count(1, isBackground);
    try {
      await this.#connected;
      const stream = this.#session.request(headers, options);
      this.#isRetired ||= (stream.id ?? 0) > STREAM_ID_MAX;
      return stream.once("response", this.heard).once("close", () => this.#count(-1, isBackground));
    } catch (thrown) {
      this.#count(-1, isBackground);
      throw ConnectError.from(thrown, Code.Unavailable);
    }
  }

  /** Changes the number of reasons to keep the process running. */
  hold(change: number): void {
    this.#holds += change;
    if (this.socket.destroyed) {
      return; // `ref` would add a listener for the socket's next connection.
    }
    if (this.#holds > 0) {
      this.socket.ref();
    } else {
      this.socket.unref();
    }
  }

  /** Records that the node has sent something. */
  readonly heard = (): void => {
    this.#heardAt = time.wall();
  };

  /**
   * Records that a call has stopped waiting. If the session is silent, the next call gets a new one instead of waiting for
   * a ping to time out. A node that is only slow therefore gets at most one new connection per second.
   */
  abandoned(): void {
    if (!this.#session.connecting && this.#silenceMs() >= SUSPECT_SILENCE_MS) {
      this.retire();
    }
  }

  /** Closes the session after its last stream. */
  retire(): void {
    this.#isRetired = true;
    if (this.#streams === 0) {
      this.destroy();
    }
  }

  destroy(error = new ConnectError("the connection is closed", Code.Canceled)): void {
    this.#stopTimer();
    this.#session.destroy(this.#streams === 0 ? undefined : error);
    // Node would first flush the socket, which never completes if the node is frozen.
    this.socket.destroy();
  }

  #silenceMs(): number {
    return Math.abs(time.wall() - this.#heardAt);
  }

  #start(): void {
    if (this.#session.destroyed) {
      return;
    }
    if (this.settings.windowBytes !== undefined) {
      this.#session.setLocalWindowSize(this.settings.windowBytes);
    }
    this.heard();
    this.#pause();
  }

  #count(change: 1 | -1, isBackground: boolean): void {
    this.#streams += change;
    this.hold(isBackground ? 0 : change);
    if (this.#isRetired) {
      this.retire();
    }
  }

  #pause(): void {
    const timer = backgroundTimeout(() => this.#ping(), this.settings.keepAliveMs);
    this.#stopTimer = () => time.clearTimeout(timer);
  }

  #ping(): void {
    if (this.#session.destroyed) {
      return;
    }

    this.#stopTimer = peerTimeout(() => this.destroy(new ConnectError("the keepalive ping timed out", Code.Unavailable)), this.settings.pingTimeoutMs);
    this.#session.ping((error) => {
      this.#stopTimer();
      if (error === null && !this.#session.destroyed) {
        this.heard();
        this.#pause();
      }
    });
  }
}

/** Resets a stream, and frees its unsent data immediately. With `close` alone, a frozen node would keep both alive. */
export function cancelStream(stream: ClientHttp2Stream): void {
  stream.close(constants.NGHTTP2_CANCEL);
  stream.destroy();
}

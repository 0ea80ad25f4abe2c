// The Node transports: gRPC over HTTP/2, and gRPC-Web over HTTP/1.1.

import http from "node:http";
import type { ClientHttp2Stream } from "node:http2";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";

import { createGrpcTransport, createGrpcWebTransport } from "@connectrpc/connect-node";

import type { Channel } from "./calls.js";
import { pipelineCarrier } from "./carrier.js";
import { Connection } from "./connection.js";
import { unaryCalls } from "./exchange.js";
import { FRAME_HEAD_BYTES } from "./framing.js";
import { isPrivate, login, mayGo, type Token } from "./login.js";
import { afterIo, multiplexCarrier } from "./multiplex.js";
import { ConnectionPool } from "./pool.js";
import { CERTIFICATES_KEPT_MS, type Certificates, type Security } from "./security.js";
import { cancelStream } from "./session.js";
import { withOwnSignals } from "./signals.js";
import { peerTimeout, time } from "./time.js";

const KEEP_ALIVE_MS = 20_000;

/** Leaves time to try another endpoint when a host is down. The operating system would wait for minutes. */
const CONNECT_TIMEOUT_MS = 2_000;
/** A host that has accepted the connection is up, so its TLS handshake may take longer. Calls meanwhile hedge or time out. */
const HANDSHAKE_TIMEOUT_MS = 10_000;
const HEALTH_TIMEOUT_MS = 2_000;
/** Lets a node send many results, or a large value, without waiting for a window update. */
const UNARY_WINDOW_BYTES = 4 << 20;

const HEALTH_HEADERS = { ":method": "POST", ":path": "/grpc.health.v1.Health/Check", "content-type": "application/grpc", te: "trailers" };
/** The encoded health check response `status: SERVING`. */
const SERVING = Buffer.of(0x08, 0x01);

/** The client's credentials. Both are read each time they are needed, because they may change. */
export interface Access {
  readonly token: Token | undefined;
  readonly security: Security | undefined;
}

const OPEN: Access = { token: undefined, security: undefined };

/** gRPC over HTTP/2. Connections open at first use, and do not keep the process running while they are idle. */
export function grpc(endpoint: string, access = OPEN): Channel {
  const { security } = access;
  const certificates = (): Certificates | undefined => security?.certificates(CERTIFICATES_KEPT_MS);
  const pool = new ConnectionPool(
    (isUnary) => new Connection(endpoint, (url) => createConnection(url, security), { certificates, windowBytes: isUnary ? UNARY_WINDOW_BYTES : undefined }),
  );
  const interceptors = login(endpoint, access.token);
  const { stream } = createGrpcTransport({ baseUrl: endpoint, sessionManager: pool, interceptors });
  const token = isPrivate(endpoint) ? access.token : undefined;
  return {
    transport: { unary: unaryCalls(pool.unary, token), stream },
    carrier: multiplexCarrier(pool.unary, token),
    // A leader is unusable if the token cannot be sent to it safely.
    serves: async () => mayGo(access.token, endpoint) && serves(pool.unary),
    close: () => pool.abort(),
  };
}

/** Runs a grpc.health.v1 check. It is encoded by hand, because the messages are only a few bytes. */
function serves(connection: Connection): Promise<boolean> {
  const session = connection.session();
  return new Promise((resolve, reject) => {
    let stream: ClientHttp2Stream | undefined;
    let isLate = false;
    const timer = time.setTimeout(() => {
      isLate = true;
      session.abandoned();
      if (stream !== undefined) {
        cancelStream(stream);
      }
      resolve(false);
    }, HEALTH_TIMEOUT_MS);

    const check = async (): Promise<boolean> => {
      // `toArray` reports errors, and a later one must not crash the process.
      stream = (await session.request(HEALTH_HEADERS)).on("error", () => undefined);
      if (isLate) {
        cancelStream(stream);
        return false;
      }
      stream.end(new Uint8Array(FRAME_HEAD_BYTES)); // An empty request checks all services.
      return Buffer.concat(await stream.toArray()).subarray(FRAME_HEAD_BYTES).equals(SERVING);
    };
    check().finally(() => time.clearTimeout(timer)).then(resolve, reject);
  });
}

/** gRPC-Web over HTTP/1.1, as browsers and their proxies use it. */
export function grpcWeb(endpoint: string, access = OPEN): Channel {
  const secure = endpoint.startsWith("https:");
  // A resumed TLS session would keep using an old certificate.
  const options = { keepAlive: true, keepAliveMsecs: KEEP_ALIVE_MS, ...(secure && { maxCachedSessions: 0 }) };
  const agent = new (secure ? https : http).Agent(options);
  const security = secure ? access.security : undefined;
  const presented = new WeakMap<object, Certificates | undefined>();

  const connect = agent.createConnection;
  agent.createConnection = (given, ...more) => {
    const certificates = security?.certificates();
    const socket = connect.call(agent, { ...given, ...certificates }, ...more) as net.Socket;
    presented.set(socket, certificates);
    return bounded(socket, CONNECT_TIMEOUT_MS, new URL(endpoint).host, security);
  };

  // A connection with outdated certificates closes after its response.
  const keepAlive = agent.keepSocketAlive;
  agent.keepSocketAlive = (socket) => presented.get(socket) === security?.certificates(CERTIFICATES_KEPT_MS) && keepAlive.call(agent, socket);

  const interceptors = login(endpoint, access.token);
  const transport = createGrpcWebTransport({ baseUrl: endpoint, httpVersion: "1.1", nodeOptions: { agent }, interceptors });
  return { transport: withOwnSignals(transport), carrier: pipelineCarrier(transport, afterIo), close: () => agent.destroy() };
}

function createConnection({ protocol, host: node, hostname, port }: URL, security: Security | undefined): net.Socket {
  const host = hostname.replace(/^\[|\]$/g, "");
  if (protocol === "http:") {
    return bounded(net.connect(Number(port || 80), host));
  }
  const servername = net.isIP(host) === 0 ? { servername: host } : {};
  const options = { host, port: Number(port || 443), ALPNProtocols: ["h2"], ...servername };
  return bounded(tls.connect({ ...options, ...security?.certificates() }), CONNECT_TIMEOUT_MS, node, security);
}

const FOREIGN = "the node's certificate was not issued by a trusted CA: use the ca.crt of this cluster";
/** Advice for failed TLS handshakes, by error code. */
const ADVICE: Readonly<Record<string, string>> = {
  CERT_HAS_EXPIRED: "the node's operator must renew it (kvstore cert create --renew)",
  DEPTH_ZERO_SELF_SIGNED_CERT: FOREIGN,
  SELF_SIGNED_CERT_IN_CHAIN: FOREIGN,
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: FOREIGN,
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: FOREIGN,
  ERR_TLS_CERT_ALTNAME_INVALID: "use an endpoint that the certificate names",
  ERR_SSL_WRONG_VERSION_NUMBER: "the node does not use TLS on this port: use http://",
};

/**
 * Matches the alerts with which a node rejects the client certificate. With TLS 1.3, the alert arrives after the client
 * considers itself connected, but the node has not accepted any request.
 */
const CERTIFICATE_REFUSED = /^ERR_SSL_.*_ALERT_.*(CERTIFICATE|UNKNOWN_CA)/;

/**
 * Destroys a socket that does not connect in time. Marks every error before the connection is established as a connect
 * failure, for `errors.ts`. `node` identifies the peer in messages.
 */
export function bounded(socket: net.Socket, timeoutMs = CONNECT_TIMEOUT_MS, node = "", security?: Security): net.Socket {
  const limit = (what: string, ms: number): (() => void) =>
    peerTimeout(() => socket.destroy(Object.assign(new Error(`no ${what} within ${ms} ms`), { code: "ETIMEDOUT" })), ms);
  let stopTimer = limit("connection", timeoutMs);
  let isConnected = false;
  const failed = (error: NodeJS.ErrnoException): void => {
    const code = error.code ?? "";
    const isRefused = CERTIFICATE_REFUSED.test(code);
    const isUnsent = !isConnected || isRefused;
    if (isUnsent) {
      error.syscall ??= "connect";
    }

    const advice = ADVICE[code] ?? security?.expiry() ?? (isRefused ? "the node requires a certificate of this cluster in tls.crt" : undefined);
    if (advice !== undefined) {
      error.message = `${node}: ${error.message.trim()}; ${advice}`;
    }
  };
  const settled = (): void => {
    isConnected = true;
    stopTimer();
    if (!(socket instanceof tls.TLSSocket)) {
      socket.off("error", failed);
    }
  };
  if (socket instanceof tls.TLSSocket) {
    socket.once("connect", () => {
      stopTimer();
      stopTimer = limit("TLS handshake", HANDSHAKE_TIMEOUT_MS);
    });
  }

  const connected = socket instanceof tls.TLSSocket ? "secureConnect" : "connect";
  return socket.prependOnceListener("error", failed).once(connected, settled).once("close", settled);
}

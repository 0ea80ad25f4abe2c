// A fake server: KvService with scripted handlers, on a real socket.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import http2, { type SecureServerOptions } from "node:http2";
import https from "node:https";
import net, { type AddressInfo, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { type Code, ConnectError, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { connectNodeAdapter } from "@connectrpc/connect-node";

import { ErrorInfoSchema, RetryInfoSchema } from "../gen/google/rpc/error_details_pb.js";
import { AggregationService, FeedService, HistoryService, KvService, PipelineService, QueryService, QueueService } from "../gen/kvstore/v1/kv_pb.js";
import type { Calls, Clock } from "../src/calls.js";
import { grpc, grpcWeb } from "../src/channels.js";
import type { ClientOptions } from "../src/client-options.js";
import { BaseClient } from "../src/client.js";
import type { Router } from "../src/routing.js";
import { time, type Timer } from "../src/time.js";

export type Handlers = Partial<
  ServiceImpl<typeof KvService> &
    ServiceImpl<typeof QueryService> &
    ServiceImpl<typeof HistoryService> &
    ServiceImpl<typeof AggregationService> &
    ServiceImpl<typeof QueueService> &
    ServiceImpl<typeof FeedService> &
    ServiceImpl<typeof PipelineService>
>;

export interface Fake extends AsyncDisposable {
  readonly url: string;
  /** Connections accepted so far. */
  connections(): number;
  /** Drops every connection, as a crash would. */
  crash(): void;
  /** The status that the health check returns. */
  serving: boolean;
}

/** `deadlines: false`: the server ignores deadlines, and leaves no timers of its own in this process. */
export async function fake(
  handlers: Handlers,
  transport: "grpc" | "grpc-web" = "grpc",
  deadlines = true,
  port = 0,
  tls?: SecureServerOptions,
): Promise<Fake> {
  const adapter = connectNodeAdapter({
    routes: (router) => {
      router.service(KvService, handlers);
      router.service(HistoryService, handlers);
      router.service(AggregationService, handlers);
      router.service(QueueService, handlers);
      router.service(FeedService, handlers);
      router.service(PipelineService, handlers);
      // Without query handlers, the fake lacks the whole service.
      if (QueryService.methods.some(({ localName }) => localName in handlers)) {
        router.service(QueryService, handlers);
      }
    },
  });
  const handler: typeof adapter = (request, response) => {
    if (!deadlines) {
      delete request.headers["grpc-timeout"];
    }
    if (request.url === "/grpc.health.v1.Health/Check") {
      response.writeHead(200, { "content-type": "application/grpc" });
      response.end(Buffer.of(0, 0, 0, 0, 2, 0x08, running.serving ? 1 : 2));
    } else {
      adapter(request, response);
    }
  };
  const plain = () => (transport === "grpc" ? http2.createServer(handler) : http.createServer(handler));
  const secure = (options: SecureServerOptions) =>
    transport === "grpc" ? http2.createSecureServer(options, handler) : https.createServer(options, handler);
  const server: net.Server = tls === undefined ? plain() : secure(tls);
  const open = new Set<Socket>();
  let accepted = 0;
  server.on("connection", (socket: Socket) => {
    accepted++;
    open.add(socket);
    socket.on("close", () => open.delete(socket));
  });
  server.listen(port, "127.0.0.1");
  await once(server, "listening");
  const crash = (): void => open.forEach((socket) => socket.destroy());
  const running: Fake = {
    serving: true,
    url: `${tls === undefined ? "http" : "https"}://127.0.0.1:${(server.address() as AddressInfo).port}`,
    connections: () => accepted,
    crash,
    async [Symbol.asyncDispose]() {
      crash();
      if (server.listening) {
        server.close();
        await once(server, "close");
      }
    },
  };
  return running;
}

/**
 * Returns an address without a listener. A connection of this process holds the port, so that no
 * other process gets it.
 */
export async function deadUrl(): Promise<string> {
  const server = net.createServer((socket) => void socket.unref()).unref().listen(0, "127.0.0.1");
  await once(server, "listening");
  // Bind explicitly. Otherwise the kernel may give a client the same source port, and the client connects to itself.
  const holder = net.connect({ port: (server.address() as AddressInfo).port, host: "127.0.0.1", localAddress: "127.0.0.1" });
  await once(holder, "connect");
  holder.unref();
  return `http://127.0.0.1:${holder.localPort}`;
}

/** An error as the server sends it. */
export function refusal(code: Code, reason: string, retryAfterMs?: number, domain = "kvstore", metadata: Record<string, string> = { max: "7" }): ConnectError {
  const error = new ConnectError(`refused with ${reason}`, code);
  error.details.push({ desc: ErrorInfoSchema, value: { reason, domain, metadata } });
  if (retryAfterMs !== undefined) {
    const retryDelay = { seconds: BigInt(Math.floor(retryAfterMs / 1000)), nanos: (retryAfterMs % 1000) * 1e6 };
    error.details.push({ desc: RetryInfoSchema, value: { retryDelay } });
  }
  return error;
}

/** Never responds. Ends when the client cancels the call. */
export function hang(_request: unknown, { signal }: HandlerContext): Promise<never> {
  return new Promise((_resolve, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
}

/** A fake clock that advances only in sleeps, with a fixed `random` value. */
export class TestClock implements Clock {
  readonly sleeps: number[] = [];
  #now = 0;

  constructor(private readonly chance = 1) {}

  now(): number {
    return this.#now;
  }

  random(): number {
    return this.chance;
  }

  async sleep(ms: number, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    this.sleeps.push(ms);
    this.#now += ms;
  }
}

/** A Node client with a fake clock. Without `route`, it does not fetch the ring. */
export class TestClient extends BaseClient {
  constructor(options: ClientOptions, clock: Clock, route?: (calls: Calls) => Router) {
    super(options, "", options.transport === "grpc-web" ? grpcWeb : grpc, route, clock);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Makes new timers, including the deadlines of clients and fake servers, fire only when the test advances time.
 * A slow machine then cannot exceed a short timeout.
 */
export function freezeTimers(t: TestContext): { advance(ms: number): void } {
  const pending = new Map<NodeJS.Timeout, { due: number; callback: () => void }>();
  const { setTimeout: set, clearTimeout: clear } = globalThis;
  let now = 0;

  for (const timers of [globalThis, time] as Pick<typeof time, "setTimeout" | "clearTimeout">[]) {
    t.mock.method(timers, "setTimeout", (callback: () => void, delay: number) => {
      const timer = set(() => undefined, 0);
      pending.set(timer, { due: now + delay, callback });
      return timer;
    });
    t.mock.method(timers, "clearTimeout", (timer: NodeJS.Timeout) => {
      pending.delete(timer);
      clear(timer);
    });
  }

  return {
    advance(ms) {
      now += ms;
      for (const [timer, { due, callback }] of [...pending]) {
        if (due <= now && pending.delete(timer)) {
          callback();
        }
      }
    },
  };
}

/** Counts the new timers of at least `ms` that the client and Connect set, and tracks the pending ones with their delays. */
export function watchTimers(t: TestContext, ms: number): { set: number; waiting: Map<Timer, number> } {
  const seen = { set: 0, waiting: new Map<Timer, number>() };
  const { setTimeout: set, clearTimeout: clear } = globalThis;
  for (const timers of [globalThis, time] as Pick<typeof time, "setTimeout" | "clearTimeout">[]) {
    t.mock.method(timers, "setTimeout", (callback: () => void, delay: number) => {
      const timer = set(() => {
        seen.waiting.delete(timer);
        callback();
      }, delay);
      if (delay >= ms) {
        seen.set++;
        seen.waiting.set(timer, delay);
      }
      return timer;
    });
    t.mock.method(timers, "clearTimeout", (timer: NodeJS.Timeout) => {
      seen.waiting.delete(timer);
      clear(timer);
    });
  }
  return seen;
}

/** Runs an ES module that may import this package, and returns its output. It must print no warning. */
export async function runProgram(program: string, endpoints: string): Promise<string> {
  const options = { cwd: new URL("../..", import.meta.url), env: { ...process.env, KVSTORE_ENDPOINTS: endpoints, FORCE_COLOR: "0" }, timeout: 60_000 };
  const { stdout, stderr } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", program], options);
  assert.equal(stderr, "");
  return stdout;
}

/** Waits for a condition. */
export async function until(what: string, reached: () => boolean | Promise<boolean>): Promise<void> {
  for (const deadline = performance.now() + 30_000; !(await reached()); ) {
    assert.ok(performance.now() < deadline, `not within 30 s: ${what}`);
    await sleep(5);
  }
}

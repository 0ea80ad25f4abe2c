// Tests that the transport recovers from large requests, frozen nodes, lost connections and unusual processes.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import net, { type AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";
import tls from "node:tls";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { bounded } from "../src/channels.js";
import { Client, KvError } from "../src/node.js";
import { time } from "../src/time.js";
import { deadUrl, freezeTimers, runProgram, until } from "./fake.js";
import { testServer } from "./server.js";

const PATIENT = { timeoutMs: 30_000 };

/** A TCP relay in front of the server. */
interface Gateway {
  readonly url: string;
  connections(): number;
  /** Stops reading, like a frozen node. */
  freeze(): void;
  resume(): void;
  /** Drops the data of the existing connections without closing them. */
  forget(): void;
}

async function gateway(t: TestContext): Promise<Gateway> {
  const { hostname, port } = new URL(testServer.grpc);
  const links: [net.Socket, net.Socket][] = [];
  let isFrozen = false;
  const server = net.createServer({ noDelay: true }, (near) => {
    const far = net.connect({ port: Number(port), host: hostname, noDelay: true });
    for (const [from, to] of [[near, far], [far, near]] as const) {
      links.push([from.on("error", () => to.destroy()), to]);
      if (!isFrozen) from.pipe(to);
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    links.forEach(([from]) => from.destroy());
  });

  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    connections: () => links.length / 2,
    freeze() {
      isFrozen = true;
      links.forEach(([from]) => from.unpipe());
    },
    resume() {
      isFrozen = false;
      links.forEach(([from, to]) => from.pipe(to));
    },
    forget: () => links.forEach(([from]) => from.unpipe().resume()),
  };
}

/**
 * Stops the wall clock, so that a connection never seems dead, and no new connection can hide a fault. A mock would record
 * the stack of each call, and thereby keep the calls' values.
 */
function keepConnections(t: TestContext): void {
  const { wall } = time;
  const now = wall();
  time.wall = () => now;
  t.after(() => {
    time.wall = wall;
  });
}

function textOf(bytes: number): string {
  return "x".repeat(bytes);
}

async function kindsOf(calls: Promise<unknown>[]): Promise<Set<string>> {
  return new Set(await Promise.all(calls.map((call) => call.then(() => "ok", (error: KvError) => error.kind))));
}

for (const pipelining of [true, false]) {
  test(`pipelining ${pipelining}: a put of 20 MB fails alone, and its connection stays usable`, async (t) => {
    const relay = await gateway(t);
    using kv = new Client({ endpoints: relay.url, routing: false, pipelining, ...PATIENT });
    for (let round = 0; round < 3; round++) {
      const large = kv.put("large", textOf(20_000_000));
      const neighbors = Array.from({ length: 20 }, (_, number) => (number % 2 === 0 ? kv.put("small", number) : kv.batchGet(["small"])));
      assert.deepEqual(await Promise.all([kindsOf([large]), kindsOf(neighbors)]), [new Set(["invalid-argument"]), new Set(["ok"])]);
    }
    assert.equal(relay.connections(), 1);
  });
}

test("30 concurrent puts of 900 kB succeed on one connection", async (t) => {
  const relay = await gateway(t);
  using kv = new Client({ endpoints: relay.url, routing: false, ...PATIENT });
  assert.deepEqual(await kindsOf(Array.from({ length: 30 }, (_, number) => kv.put(`large/${number}`, textOf(900_000)))), new Set(["ok"]));
  assert.equal(relay.connections(), 1);
});

test("30 puts of 900 kB that time out do not break their connection", async (t) => {
  keepConnections(t);
  const relay = await gateway(t);
  using kv = new Client({ endpoints: relay.url, routing: false, ...PATIENT });
  await kv.put("a", 1);

  // Few streams at a time, because the node closes a connection on which it finds many streams that are already reset.
  for (let round = 0; round < 3; round++) {
    relay.freeze();
    const puts = Array.from({ length: 10 }, () => kv.put("large", textOf(900_000), { timeoutMs: 200 }));
    assert.deepEqual(await kindsOf(puts), new Set(["outcome-unknown"]));
    relay.resume();
    assert.deepEqual(await kindsOf([kv.put("a", 2), kv.batchGet(["a"])]), new Set(["ok"]));
  }
  assert.equal(relay.connections(), 1);
});

for (const [name, bytes] of [["pipelined", 3_000], ["unary", 300_000]] as const) {
  test(`${name} puts that time out at a frozen node keep no memory`, async (t) => {
    setFlagsFromString("--expose-gc");
    const collect: () => void = runInNewContext("gc");
    const used = (): number => {
      collect();
      const { heapUsed, external } = process.memoryUsage();
      return heapUsed + external;
    };
    keepConnections(t);
    const relay = await gateway(t);
    using kv = new Client({ endpoints: relay.url, routing: false, ...PATIENT });
    await kv.put("a", 1);

    relay.freeze();
    const before = used();
    // One call keeps waiting, so that the stream and the connection stay open.
    const patient = kv.put("a", 2, { timeoutMs: 120_000 });
    for (let round = 0; round < 8; round++) {
      const puts = Array.from({ length: 6_000_000 / bytes }, () => kv.put("a", textOf(bytes), { timeoutMs: 100 }));
      assert.deepEqual(await kindsOf(puts), new Set(["outcome-unknown"]));
    }
    // Node frees a stream over several turns of the event loop.
    await until("less than a third of the 48 MB is left", () => used() - before < 16_000_000);

    relay.resume();
    await patient;
    assert.equal(relay.connections(), 1, "a ping timeout must not be what frees the memory");
  });
}

for (const pipelining of [true, false]) {
  test(`pipelining ${pipelining}: only one call fails on a connection that a gateway has forgotten`, async (t) => {
    const relay = await gateway(t);
    using kv = new Client({ endpoints: relay.url, routing: false, pipelining, ...PATIENT });
    await kv.put("a", 1);

    relay.forget();
    await assert.rejects(kv.get("a", { timeoutMs: 1_100 }), { kind: "deadline-exceeded" });
    // The keepalive ping would need 25 s.
    await kv.get("a", { timeoutMs: 15_000 });
    assert.equal(relay.connections(), 2);
  });
}

test("after a long suspension, even the first call uses a new connection", async (t) => {
  const relay = await gateway(t);
  using kv = new Client({ endpoints: relay.url, routing: false, timeoutMs: 15_000 });
  await kv.put("a", 1);

  relay.forget();
  t.mock.method(time, "wall", () => Date.now() + 60_000);
  await kv.get("a");
});

test("the first call survives an event loop that is busy for longer than the connect timeout", async () => {
  using kv = new Client({ endpoints: testServer.grpc.replace("127.0.0.1", "localhost"), routing: false, ...PATIENT });
  const call = kv.batchGet(["a"]);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_100);
  await call;
});

test("a TLS handshake may take ten seconds once the host has accepted the connection", async (t) => {
  const relay = await gateway(t);
  relay.freeze();
  const timers = freezeTimers(t);
  const socket = bounded(tls.connect(Number(new URL(relay.url).port), "127.0.0.1"));
  await once(socket, "connect");

  const failure = once(socket, "error");
  let elapsedMs = 0;
  for (; !socket.destroyed; elapsedMs += 250) {
    timers.advance(250);
  }
  assert.deepEqual([elapsedMs, (await failure)[0].message], [10_000, "no TLS handshake within 10000 ms"]);
});

for (const moment of ["before", "after"]) {
  test(`calls work if the application fakes timers and the date ${moment} it loads the client`, async () => {
    const fakeTime = `mock.timers.enable({ now: 4e12 }); globalThis.queueMicrotask = () => {};`;
    const program = `
      import "node:http2";
      import { mock } from "node:test";
      ${moment === "before" ? fakeTime : ""}
      const { Client } = (await import("node:module")).createRequire(process.cwd() + "/")("@kvstore/client");
      ${moment === "after" ? fakeTime : ""}
      for (const options of [{}, { transport: "grpc-web", endpoints: "${testServer.http}" }]) {
        const kv = new Client({ ...options, timeoutMs: 30000 });
        for (let round = 0; round < 3; round++) {
          await Promise.all([kv.put("a", 1), kv.get("a"), kv.get("b"), kv.batchGet(["a"])]);
        }
        kv.close();
      }
      ${moment === "after" ? `await new Client({ endpoints: "${await deadUrl()}" }).get("a").catch(() => {});` : ""}
      console.log("done");
    `;
    assert.equal(await runProgram(program, testServer.grpc), "done\n");
  });
}

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`${transport}: calls that share a signal share one listener, and the signal cancels them all`, async () => {
    using kv = testServer.connect({ transport, ...PATIENT });
    const controller = new AbortController();
    const { signal } = controller;
    const listeners = (): number => getEventListeners(signal, "abort").length;

    await Promise.all(Array.from({ length: 20 }, () => kv.get("a", { signal })));
    assert.equal(listeners(), 0);

    const start = (): Promise<unknown>[] => [kv.get("a", { signal }), kv.batchGet(["a"], { signal }), kv.count({ signal }), kv.watch({ signal }).next()];
    const calls = Array.from({ length: 20 }, start).flat();
    assert.equal(listeners(), 1);
    controller.abort();
    await Promise.all(calls.map((call) => assert.rejects(call, { code: "CANCELLED" })));
    await until("the listener is removed", () => listeners() === 0);
  });
}

test("closing a client during hedges fails every call with a KvError", async (t) => {
  const [first, second] = [await gateway(t), await gateway(t)];
  const kv = new Client({ endpoints: [first.url, second.url], routing: false, ...PATIENT });
  await kv.put("a", 1);

  first.freeze();
  const callers = Array.from({ length: 32 }, async () => {
    for (;;) await kv.put("a", 1);
  });
  await until("the client probes the other node", () => second.connections() > 0);
  kv.close();
  await Promise.all(callers.map((caller) => assert.rejects(caller, KvError)));
});

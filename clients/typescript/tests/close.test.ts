// Tests that closing a client leaves no timer, socket or pending promise behind.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import http2 from "node:http2";
import net, { type AddressInfo } from "node:net";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Code } from "@connectrpc/connect";

import { Connection } from "../src/connection.js";
import { Client, KvError } from "../src/node.js";
import { deadUrl, fake, hang, refusal, until, watchTimers, type Handlers } from "./fake.js";

const ROOT = fileURLToPath(new URL("../..", import.meta.url));

const handlers: Handlers = {
  put: () => ({ version: 1n }),
  delete: () => {
    throw refusal(Code.Unavailable, "NO_LEADER", 50_000);
  },
  get: hang,
  getRing: hang,
  range: hang,
  async *watch(request, context) {
    yield { token: "t" };
    await hang(request, context);
  },
};

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`${transport}: close leaves no timer, whatever is under way`, { timeout: 120_000 }, async (t) => {
    await using server = await fake(handlers, transport, false);
    const timers = watchTimers(t, 1_000);
    const client = new Client({ endpoints: server.url, transport, timeoutMs: 60_000 });
    await client.put("a", 1);
    await client.watch({ progress: true }).next();
    const calls = [client.get("a"), client.delete("a"), client.scan({ timeoutMs: 60_000 }).next()].map((call) => call.catch((error: unknown) => error));
    await until("the delete waits before its retry", () => [...timers.waiting.values()].includes(50_000));
    client.close();
    for (const error of await Promise.all(calls)) {
      assert.ok(error instanceof KvError);
      assert.deepEqual([error.code, error.message], ["CANCELLED", "the client is closed"]);
    }
    await until("no timer waits", () => timers.waiting.size === 0);
  });
}

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`${transport}: a client may be closed at any moment`, { timeout: 120_000 }, async () => {
    await using server = await fake({ put: () => ({ version: 1n }) }, transport);
    const dead = await deadUrl();
    // An uncaught error fails the test.
    for (let turns = 0; turns < 60; turns++) {
      const client = new Client({ endpoints: turns % 2 === 0 ? server.url : dead, transport });
      const calls = Promise.allSettled([client.put("a", 1), client.get("a")]);
      for (let turn = 0; turn < turns / 2; turn++) {
        await new Promise(setImmediate);
      }
      client.close();
      await calls;
    }
  });
}

test("a process that closes its client ends at once", { timeout: 120_000 }, async () => {
  await using server = await fake(handlers);
  const program = `
    import { Client } from "@kvstore/client";
    const kv = new Client({ timeoutMs: 60000 });
    await kv.put("a", 1);
    const calls = [kv.get("a"), kv.delete("a"), kv.watch({ progress: true }).next(), kv.scan({ timeoutMs: 60000 }).next()];
    await calls[2];
    await new Promise((resolve) => setTimeout(resolve, 300));
    kv.close();
    console.log(...(await Promise.allSettled(calls)).map(({ status }) => status));
    // The process must not wait for a timer. An open socket would make the test time out.
    await new Promise(setImmediate);
    console.log(!process.getActiveResourcesInfo().includes("Timeout"));
  `;
  const env = { ...process.env, KVSTORE_ENDPOINTS: server.url };
  const { stdout, stderr } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", program], { cwd: ROOT, env });
  assert.deepEqual([stdout, stderr], ["rejected rejected fulfilled rejected\ntrue\n", ""]);
});

/** A connection to a server, with fast pings. */
async function connected(server: net.Server, run: (connection: Connection) => Promise<void>, pingTimeoutMs = 60_000): Promise<void> {
  const open = new Set<net.Socket>();
  server.on("connection", (socket) => open.add(socket));
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const connection = new Connection(`http://127.0.0.1:${port}`, () => net.connect(port, "127.0.0.1"), { keepAliveMs: 10, pingTimeoutMs });
  try {
    await run(connection);
  } finally {
    connection.abort();
    open.forEach((socket) => socket.destroy());
    server.close();
  }
}

test("pings go on while a connection is idle, and end with it", { timeout: 120_000 }, async (t) => {
  let pings = 0;
  const server = http2.createServer((_, response) => void response.end());
  server.on("session", (session) => session.on("ping", () => pings++));
  const timers = watchTimers(t, 10);
  await connected(server, async (connection) => {
    const answered = (await connection.request("GET", "/", {}, {})).resume();
    await once(answered, "close");
    await until("three pings", () => pings >= 3);
    const open = await connection.request("POST", "/", {}, {});
    open.on("error", () => undefined);
    connection.abort();
    await until("no timer waits", () => timers.waiting.size === 0);
  });
});

test("a server that minds the pings gets half as many", { timeout: 120_000 }, async (t) => {
  const server = http2.createServer((_, response) => void response.end());
  server.on("session", (session) => {
    session.once("ping", () => session.goaway(http2.constants.NGHTTP2_ENHANCE_YOUR_CALM, 0, Buffer.from("too_many_pings")));
  });
  const timers = watchTimers(t, 10);
  await connected(server, async (connection) => {
    const session = connection.session();
    (await connection.request("GET", "/", {}, {})).resume();
    await until("the connection has ended", () => !session.isUsable);
    // It may be in flight when the connection is aborted.
    (await connection.request("GET", "/", {}, {})).on("error", () => undefined).resume();
    await until("a pause of twice the time", () => [...timers.waiting.values()].includes(20));
  });
});

test("a connection that leaves a ping unanswered is given up", { timeout: 120_000 }, async () => {
  await connected(net.createServer(), async (connection) => {
    const stream = await connection.request("POST", "/", {}, {});
    const [error] = (await once(stream, "error")) as [Error];
    assert.match(error.message, /keepalive ping timed out/);
  }, 100);
});

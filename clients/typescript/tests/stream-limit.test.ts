// Tests a client with more streams than a node allows on one connection.

import assert from "node:assert/strict";
import net from "node:net";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { createGrpcTransport } from "@connectrpc/connect-node";

import { Connection } from "../src/connection.js";
import { Client, type Change } from "../src/node.js";
import { ConnectionPool } from "../src/pool.js";
import { startTestServer } from "../src/testing.js";

/** Starts a node that allows `limit` streams per connection, and returns its gRPC endpoint. */
async function limitedNode(t: TestContext, limit: number): Promise<string> {
  const server = await startTestServer({ settings: { "kvstore.http2.max-concurrent-streams": limit } });
  t.after(() => server.stop());
  return server.grpc;
}

/**
 * Starts `count` watches, and waits until all are established. It starts 150 at once, because a larger burst can block
 * the event loop of a busy machine for longer than the connect timeout.
 */
async function startWatches(client: Client, count: number): Promise<AsyncGenerator<Change>[]> {
  const watches = Array.from({ length: count }, () => client.watch({ progress: true }));
  for (let first = 0; first < count; first += 150) {
    await Promise.all(watches.slice(first, first + 150).map((watch) => watch.next()));
  }
  return watches;
}

/** Returns the version of the next put, and ends the watch. */
async function nextPut(watch: AsyncGenerator<Change>): Promise<bigint | undefined> {
  for await (const change of watch) {
    if (change.kind === "put") {
      return change.version;
    }
  }
  return undefined;
}

for (const [limit, count] of [
  [1024, 1100],
  [100, 200],
  [2, 130],
] as const) {
  test(`${count} watches start at a limit of ${limit}, and do not block other calls`, { timeout: 60_000 }, async (t) => {
    const client = new Client({ endpoints: await limitedNode(t, limit) });
    t.after(() => client.close());
    const watches = await startWatches(client, count);
    const version = await client.put("a", 1);
    assert.equal((await client.get("a"))?.version, version);
    assert.equal((await client.scan().next()).value?.key, "a");
    assert.deepEqual(new Set(await Promise.all(watches.map(nextPut))), new Set([version]));
  });
}

test("stream connections are reused, and close when idle", { timeout: 60_000 }, async (t) => {
  const endpoint = await limitedNode(t, 100);
  const sockets: net.Socket[] = [];
  const open = (): number => sockets.filter((socket) => !socket.destroyed).length;
  const connect = ({ hostname, port }: URL): net.Socket => {
    const socket = net.connect(Number(port), hostname);
    sockets.push(socket);
    return socket;
  };
  const pool = new ConnectionPool(() => new Connection(endpoint, connect), 50);
  const transport = createGrpcTransport({ baseUrl: endpoint, sessionManager: pool });
  const client = new Client({ endpoints: endpoint, connect: () => ({ transport, close: () => pool.abort() }) });
  t.after(() => client.close());

  await client.put("a", 1);
  const remaining = await startWatches(client, 1);
  for (let round = 0; round < 120; round++) {
    for await (const _ of client.watch({ progress: true })) {
      break;
    }
  }
  assert.equal(sockets.length, 2);
  const watches = await startWatches(client, 200);
  assert.equal(open(), 4);
  await Promise.all(watches.map((watch) => watch.return(undefined)));
  while (open() !== 2) {
    await sleep(10, undefined, { signal: t.signal });
  }
  const version = await client.put("a", 2);
  assert.deepEqual(await Promise.all(remaining.map(nextPut)), [version]);
});

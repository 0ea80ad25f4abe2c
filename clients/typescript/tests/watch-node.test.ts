// Tests watches on a real server while connections drop.

import assert from "node:assert/strict";
import { once } from "node:events";
import net, { type AddressInfo, type Socket } from "node:net";
import { test } from "node:test";

import { Client, type Change } from "../src/node.js";
import { testServer } from "./server.js";

/** Proxies connections to `url`, and drops them on demand. */
async function relay(url: string): Promise<{ url: string; cut(): void; close(): void }> {
  const { hostname, port } = new URL(url);
  const open = new Set<Socket>();
  const listener = net.createServer((near) => {
    const far = net.connect(Number(port), hostname);
    for (const [source, target] of [[near, far], [far, near]] as const) {
      open.add(source);
      source.on("error", () => undefined).on("close", () => open.delete(source));
      source.pipe(target);
    }
  });
  listener.listen(0, "127.0.0.1");
  await once(listener, "listening");
  const cut = (): void => open.forEach((socket) => socket.destroy());
  const close = (): void => {
    listener.close();
    cut();
  };
  return { url: `http://127.0.0.1:${(listener.address() as AddressInfo).port}`, cut, close };
}

for (const [transport, url] of [
  ["grpc", testServer.grpc],
  ["grpc-web", testServer.http],
] as const) {
  test(`${transport}: a watch on a node survives a cut`, { timeout: 60_000 }, async (t) => {
    const way = await relay(url);
    const writer = new Client({ endpoints: url, transport });
    const watcher = new Client({ endpoints: way.url, transport });
    t.after(() => [writer, watcher, way].forEach((each) => each.close()));
    const prefix = `watch/${transport}/${Date.now()}/`;
    const changes = watcher.watch({ prefixes: [prefix], state: true, progress: true });
    let token = "";

    /** Reads `count` changes. Changes in different shards are not ordered. */
    async function take(count: number, from = changes): Promise<string[]> {
      const all: string[] = [];
      while (all.length < count) {
        const change = (await from.next()).value as Change;
        token = change.token;
        if ("key" in change) {
          all.push(`${change.key.slice(prefix.length)} ${change.kind}`);
        }
      }
      return all.sort();
    }

    await writer.put(`${prefix}a`, 1, { ttl: 60 });
    assert.deepEqual(await take(1), ["a put"]);
    assert.equal(((await changes.next()).value as Change).kind, "progress");
    way.cut();
    await writer.put(`${prefix}b`, 2, { ttl: 1 });
    await writer.delete(`${prefix}a`);
    assert.deepEqual(await take(3), ["a deleted", "b expired", "b put"]);
    way.cut();
    await writer.put(`${prefix}c`, 3, { ttl: 60 });
    assert.deepEqual(await take(1), ["c put"]);
    await changes.return();

    const again = writer.watch({ prefixes: [prefix], token });
    await writer.put(`${prefix}d`, 4, { ttl: 60 });
    assert.deepEqual(await take(1, again), ["d put"]);
    await again.return();
  });
}

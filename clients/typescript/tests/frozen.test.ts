// Tests streaming calls and scans against a frozen node: a relay that stops forwarding, in front of the running server.

import assert from "node:assert/strict";
import { once } from "node:events";
import net, { type AddressInfo } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client } from "../src/node.js";
import { fake, hang } from "./fake.js";
import { testServer } from "./server.js";

/** Starts a relay. It freezes when `frozen` is set, or on data that contains `trigger` unless it is `healthy`. */
async function relayTo(t: TestContext, { hostname, port }: URL, healthy = false) {
  const relay = { url: "", frozen: false, trigger: "", triggered: false };
  const sockets: net.Socket[] = [];
  const forward = (from: net.Socket, to: net.Socket): void => {
    sockets.push(from);
    from.on("error", () => undefined);
    from.on("data", (data: Buffer) => {
      relay.triggered ||= relay.trigger !== "" && data.includes(relay.trigger);
      relay.frozen ||= relay.triggered && !healthy;
      if (!relay.frozen) to.write(data);
    });
  };

  const listener = net.createServer((near) => {
    const far = net.connect(Number(port), hostname);
    forward(near, far);
    forward(far, near);
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    listener.close();
    sockets.forEach((socket) => socket.destroy());
  });

  relay.url = `http://127.0.0.1:${(listener.address() as AddressInfo).port}`;
  return relay;
}

async function setUp(t: TestContext, transport: "grpc" | "grpc-web") {
  const node = transport === "grpc" ? testServer.grpc : testServer.http;
  const relay = await relayTo(t, new URL(node));
  const spare = await relayTo(t, new URL(node), true);
  const kv = new Client({ endpoints: [relay.url, spare.url], transport, routing: false, timeoutMs: 10_000 });
  const direct = new Client({ endpoints: node, transport, routing: false, timeoutMs: 30_000 });
  t.after(() => [kv, direct].forEach((client) => client.close()));

  const until = async (holds: () => boolean): Promise<void> => {
    while (!holds()) await setTimeout(20, undefined, { signal: t.signal });
  };
  return { relay, spare, kv, direct, until, key: crypto.randomUUID() };
}

type Case = Awaited<ReturnType<typeof setUp>>;
type Call = (c: Case) => Promise<unknown>;

async function follow({ relay, direct, key }: Case, items: AsyncIterator<unknown>): Promise<void> {
  await direct.put(key, 1);
  const first = (await items.next()).value;

  relay.frozen = true;
  const version = await direct.put(key, 2);
  let item = (await items.next()).value;
  // If the relay froze before the first resume token arrived, a watch starts over.
  if (first.token === "" && item.kind === "reset") item = (await items.next()).value;
  assert.equal(item.version, version);
}

async function cache({ relay, kv, direct, until, key }: Case, filtered: boolean): Promise<void> {
  using copy = await kv.cache(key, { filter: filtered ? [{ pointer: "/a", exists: true }] : [] });

  relay.frozen = true;
  await direct.put(key, { a: 1 });
  await until(() => copy.size === 1);
}

/** Each of these calls freezes the relay in mid-stream. */
const STREAMS: Record<string, Call> = {
  watch: (c) => follow(c, c.kv.watch({ keys: [c.key], state: true })),
  observe: (c) => follow(c, c.kv.election(c.key).observe()),
  cache: (c) => cache(c, false),
  "filtered cache": (c) => cache(c, true),
};

/** Freezes the relay at the response with the second of three pages. */
async function scan({ relay, kv, direct, key }: Case): Promise<void> {
  const keys = Array.from({ length: 2_500 }, (_, n) => `${key}/${String(n).padStart(4, "0")}`);
  await direct.batchPut(new Map(keys.map((each) => [each, 1])));

  relay.trigger = `${key}/1500`;
  assert.deepEqual(await Array.fromAsync(kv.scan({ prefix: key }), (entry) => entry.key), keys);
}

const ACQUISITIONS: Record<string, Call> = {
  lock: ({ kv, key }) => kv.lock(key),
  campaign: ({ kv, key }) => kv.election(key).campaign(1),
};

describe("a frozen first endpoint", { concurrency: true, timeout: 60_000 }, () => {
  for (const transport of ["grpc", "grpc-web"] as const) {
    const run = (name: string, call: Call) => test(`${transport}: ${name}`, async (t) => void (await call(await setUp(t, transport))));

    for (const [name, call] of Object.entries({ ...STREAMS, ...ACQUISITIONS })) {
      run(`${name} before the call`, (c) => {
        c.relay.frozen = true;
        return call(c);
      });
    }

    for (const [name, call] of Object.entries(STREAMS)) {
      run(`${name} in mid-stream`, call);
    }

    for (const [name, call] of Object.entries(ACQUISITIONS)) {
      run(`${name} at the grant`, async (c) => {
        await c.kv.tryLock(`${c.key}/other`, { timeoutMs: 30_000 }); // Fetches the default TTL.
        c.relay.frozen = true;
        await call(c);
      });

      run(`${name} at the put`, (c) => {
        c.relay.trigger = c.key;
        return call(c);
      });

      run(`${name} while waiting`, async (c) => {
        await c.kv.count({ prefix: c.key, timeoutMs: 30_000 });
        c.relay.trigger = c.spare.trigger = "the first holder";
        const held = await c.direct.lock(c.key, { value: c.relay.trigger });
        // On a slow machine, a hedge moves the client to the spare endpoint before it watches, so the first never freezes.
        await Promise.all([call(c), c.until(() => c.relay.triggered || c.spare.triggered).then(() => held.release())]);
      });
    }
  }
});

// These run separately, because their load could make the cases above hedge and leave the relay before it freezes.
describe("a scan with a frozen first endpoint", { concurrency: true, timeout: 60_000 }, () => {
  for (const transport of ["grpc", "grpc-web"] as const) {
    for (const frozen of [true, false]) {
      test(`${transport}: ${frozen ? "before the call" : "in the second page"}`, async (t) => {
        const c = await setUp(t, transport);
        c.relay.frozen = frozen;
        if (transport === "grpc-web") {
          // gRPC-Web does not hedge, so the page times out, and the next call uses the other endpoint.
          await assert.rejects(scan(c), { kind: "deadline-exceeded" });
        }
        await scan(c);
      });
    }
  }
});

test("a cache that times out in mid-load leaves the endpoint", async () => {
  await using frozen = await fake({
    async *watch(request, context) {
      yield {};
      await hang(request, context);
    },
  });
  using kv = new Client({ endpoints: [frozen.url, testServer.grpc], routing: false });

  await kv.cache(crypto.randomUUID(), { timeoutMs: 1_000 }).catch(() => undefined);
  await kv.cache(crypto.randomUUID());
});

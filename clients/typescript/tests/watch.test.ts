// Tests the changes that watches deliver, how they resume, and how they end.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { EventKind, type WatchRequest, type WatchResponseSchema } from "../gen/kvstore/v1/kv_pb.js";
import { applyChange, type Change, type Entry, type KvError, type WatchOptions } from "../src/node.js";
import { time } from "../src/time.js";
import { deadUrl, fake, refusal, TestClient, TestClock, type Handlers } from "./fake.js";

type Message = MessageInitShape<typeof WatchResponseSchema>;

const KINDS: Record<string, EventKind> = { "=": EventKind.PUT, "-": EventKind.DELETED, "~": EventKind.EXPIRED };
const SIGNS = { put: "=", deleted: "-", expired: "~" };

/** Builds a response from events written as `a=1 a~1 a-2`: key, event type, version. */
function message(events: string, token = "", reset = false): Message {
  const made = events.split(" ").filter(Boolean).map((event) => ({
    kind: KINDS[event.charAt(1)] as EventKind,
    item: { key: event.charAt(0), version: BigInt(event.slice(2)), content: { case: "value", value: "1" } as const },
  }));
  return { events: made, token, reset };
}

interface Script {
  messages?: Message[];
  /** If absent, the stream ends normally. */
  failure?: Error;
}

const GONE = refusal(Code.Unavailable, "SHUTTING_DOWN");
const REFUSED: Script = { failure: refusal(Code.PermissionDenied, "NOT_ALLOWED") };

/** Serves the streams in order, repeating the last. */
function streams(...scripts: Script[]): { handlers: Handlers; asked: WatchRequest[] } {
  const asked: WatchRequest[] = [];
  async function* watch(request: WatchRequest) {
    asked.push(request);
    const { messages = [], failure } = scripts[Math.min(asked.length, scripts.length) - 1] as Script;
    yield* messages;
    if (failure !== undefined) {
      throw failure;
    }
  }
  return { handlers: { watch }, asked };
}

/** Reads until the watch ends. */
async function read(client: TestClient, options?: WatchOptions): Promise<{ changes: Change[]; told: string; error: KvError }> {
  const changes: Change[] = [];
  try {
    for await (const change of client.watch(options)) {
      changes.push(change);
    }
  } catch (error) {
    const told = changes.map((change) => ("key" in change ? `${change.key}${SIGNS[change.kind]}${change.version}` : change.kind));
    return { changes, told: told.join(" "), error: error as KvError };
  }
  throw new Error("a watch has no end");
}

const cases: [string, WatchOptions, Script[], string, string[]][] = [
  [
    "behind its token",
    {},
    [{ messages: [message("", "t0"), message("a=1", "t1")], failure: GONE }, { messages: [message("a=2", "t2")], failure: GONE }],
    "a=1 a=2",
    ["", "t1", "t2"],
  ],
  ["after a good end", {}, [{ messages: [message("a=1", "t1")] }, { messages: [message("a=2", "t2")] }], "a=1 a=2", ["", "t1", "t2"]],
  [
    "after a proxy's deadline",
    {},
    [{ messages: [message("a=1", "t1")], failure: new ConnectError("proxy", Code.DeadlineExceeded) }],
    "a=1",
    ["", "t1"],
  ],
  [
    "without repeating changes",
    {},
    [
      { messages: [message("", "t0"), message("a=1 b=2 b~2")], failure: GONE },
      { messages: [message("a=1 b=2 b~2 a-3 b=4", "t1")], failure: GONE },
    ],
    "a=1 b=2 b~2 a-3 b=4",
    ["", "t0", "t1"],
  ],
  [
    "with the whole state",
    { state: true },
    [
      { messages: [message("a=1")], failure: GONE },
      { messages: [message("b=2"), message("c=3", "t1")], failure: GONE },
    ],
    "a=1 reset b=2 c=3",
    ["state", "state", "t1"],
  ],
  [
    "with the state after a reset",
    {},
    [
      { messages: [message("a=9", "t0"), message("b=2", "", true)], failure: GONE },
      { messages: [message("a=1", "t1")], failure: GONE },
    ],
    "a=9 reset b=2 reset a=1",
    ["", "state", "t1"],
  ],
  [
    "with progress",
    { progress: true },
    [{ messages: [message("", "t0"), message("a=1"), message("a=2", "t1")], failure: GONE }],
    "progress a=1 a=2 progress",
    ["", "t1"],
  ],
];

for (const transport of ["grpc", "grpc-web"] as const) {
  for (const [name, options, scripts, told, tokens] of cases) {
    test(`${transport}: a watch goes on ${name}`, async () => {
      const { handlers, asked } = streams(...scripts, REFUSED);
      await using server = await fake(handlers, transport);
      using client = new TestClient({ endpoints: server.url, transport }, new TestClock());
      const ended = await read(client, options);
      assert.deepEqual([ended.told, ended.error.kind], [told, "permission-denied"]);
      assert.deepEqual(asked.map(({ state, token }) => (state ? `${token}state` : token)), tokens);
    });
  }

  test(`${transport}: a cut watch moves to the next endpoint`, async () => {
    const { promise: gate, resolve: arrived } = Promise.withResolvers<void>();
    await using first = await fake(
      {
        async *watch() {
          yield message("a=1", "t1");
          await gate;
          first.crash();
        },
      },
      transport,
    );
    const { handlers, asked } = streams(REFUSED);
    await using second = await fake(handlers, transport);
    using client = new TestClient({ endpoints: [first.url, second.url], transport }, new TestClock());
    await assert.rejects(async () => {
      for await (const _ of client.watch()) {
        arrived();
      }
    }, { kind: "permission-denied" });
    assert.deepEqual(asked.map(({ token }) => token), ["t1"]);
  });

  test(`${transport}: leaving the loop closes a watch`, { timeout: 10_000 }, async () => {
    const { promise: gone, resolve: left } = Promise.withResolvers<void>();
    await using server = await fake(
      {
        async *watch(_request, { signal }) {
          signal.addEventListener("abort", () => left());
          yield message("a=1", "t1");
          await gone;
        },
      },
      transport,
    );
    using client = new TestClient({ endpoints: server.url, transport }, new TestClock());
    for await (const _ of client.watch()) {
      break;
    }
    await gone;
  });
}

test("a watch sends what its options say", async () => {
  const { handlers, asked } = streams(REFUSED);
  await using server = await fake(handlers);
  using client = new TestClient({ endpoints: server.url }, new TestClock());
  const sent = { keys: ["k"], prefixes: ["p/", "q/"], token: "t", state: true, keysOnly: true };
  await read(client, { ...sent, start: "a", end: "b" });
  assert.deepEqual({ ...asked[0] }, { $typeName: "kvstore.v1.WatchRequest", ...sent, startKey: "a", endKey: "b", heartbeats: true, queued: false, filter: [], fields: [] });
  for (const wrong of [{ keys: ["\ud800"] }, { prefixes: ["\ud800"] }, { token: "\ud800" }]) {
    assert.equal((await read(client, wrong)).error.kind, "invalid-argument");
  }
  assert.equal(asked.length, 1);
});

test("a change has its entry and a token", async () => {
  const { handlers } = streams({ messages: [message("", "t0"), message("a=1 a-3", "t1")], failure: GONE }, REFUSED);
  await using server = await fake(handlers);
  using client = new TestClient({ endpoints: server.url }, new TestClock());
  const [put, deleted] = (await read(client)).changes;
  assert.ok(put?.kind === "put" && put.entry.json() === 1);
  assert.deepEqual([put.token, deleted?.token], ["t0", "t1"]);
});

test("a mirror follows all changes", async () => {
  const { handlers } = streams(
    { messages: [message("a=1 b=2 c=3 a-4 b~2", "t1"), message("d=1 e=1", "t2", true)], failure: GONE },
    REFUSED,
  );
  await using server = await fake(handlers);
  using client = new TestClient({ endpoints: server.url }, new TestClock());
  const mirror = new Map<string, Entry>();
  const seen = (await read(client)).changes.map((change) => {
    applyChange(mirror, change);
    return [...mirror.keys()].join("");
  });
  assert.deepEqual(seen, ["a", "ab", "abc", "bc", "c", "", "d", "de"]);
});

test("a watch waits longer each time", async () => {
  const held = { messages: [message("", "t1"), message("", "t2")], failure: GONE };
  const silent = Array.from({ length: 20 }, () => ({ failure: GONE }));
  const { handlers } = streams({ messages: [message("", "t0")], failure: GONE }, ...silent, held, REFUSED);
  await using server = await fake(handlers);
  const clock = new TestClock();
  using client = new TestClient({ endpoints: server.url }, clock);
  await read(client);
  assert.deepEqual(clock.sleeps, [50, 100, 200, 400, 800, 1600, ...Array.from({ length: 15 }, () => 2000), 50]);
});

test("a watch without any node ends soon", async () => {
  using client = new TestClient({ endpoints: await deadUrl() }, new TestClock());
  assert.match((await read(client)).error.message, /nothing was sent/);
});

for (const [name, end] of [
  ["its signal", (_client: TestClient, controller: AbortController) => controller.abort()],
  ["its client", (client: TestClient) => client.close()],
] as const) {
  test(`a waiting watch ends with ${name}`, { timeout: 10_000 }, async () => {
    await using server = await fake({
      async *watch(_request, { signal }) {
        yield message("a=1", "t1");
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      },
    });
    using client = new TestClient({ endpoints: server.url }, new TestClock());
    const controller = new AbortController();
    await assert.rejects(async () => {
      for await (const _ of client.watch({ signal: controller.signal })) {
        setImmediate(() => end(client, controller));
      }
    }, { code: "CANCELLED" });
  });
}

for (const [name, limitMs, messages] of [
  ["from the start", 2_500, []],
  ["after heartbeats", 10_000, [message(""), message("", "t1")]],
] as const) {
  test(`a watch leaves a node that is silent ${name}`, { timeout: 30_000 }, async (t) => {
    const { setTimeout: set } = globalThis;
    const timers = t.mock.method(time, "setTimeout", (callback: () => void, ms: number) => set(callback, ms === limitMs ? 200 : ms));
    await using first = await fake({
      async *watch(_request, { signal }) {
        yield* messages;
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      },
    });
    await using second = await fake(streams(REFUSED).handlers);
    using client = new TestClient({ endpoints: [first.url, second.url] }, new TestClock());
    assert.equal((await read(client)).error.reason, "NOT_ALLOWED");
    assert.ok(timers.mock.calls.some((call) => call.arguments[1] === limitMs));
  });
}

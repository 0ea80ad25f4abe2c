// Tests prefix caches against scripted watches.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";

import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";

import { EventKind, type WatchRequest, type WatchResponseSchema } from "../gen/kvstore/v1/kv_pb.js";
import { Client, type Cache } from "../src/node.js";
import { fake, refusal } from "./fake.js";

type Step = MessageInitShape<typeof WatchResponseSchema> | Error;

const KINDS: Record<string, EventKind> = { "=": EventKind.PUT, "-": EventKind.DELETED, "~": EventKind.EXPIRED, "!": EventKind.UNMATCHED };
const DENIED = refusal(Code.PermissionDenied, "NOT_ALLOWED");

let version = 0n;

/** Builds a response from events written as `=a -b`: event type and key. */
function message(events: string, token = "", reset = false): Step {
  const parse = (event: string) => ({
    kind: KINDS[event.charAt(0)] as EventKind,
    item: { key: event.slice(1), version: ++version, content: { case: "value", value: "1" } as const },
  });
  return { events: events.split(" ").map(parse), token, reset };
}

async function until(condition: () => boolean): Promise<void> {
  for (const deadline = performance.now() + 30_000; !condition(); await setTimeout(2)) {
    assert.ok(performance.now() < deadline, `timed out: ${condition}`);
  }
}

/** Starts a server whose watches send what the test appends to `steps`. */
async function feed(t: TestContext, ...steps: Step[]) {
  const requests: WatchRequest[] = [];
  const signals: AbortSignal[] = [];
  const server = await fake({
    async *watch(request, { signal }) {
      requests.push(request);
      signals.push(signal);
      while (!signal.aborted) {
        const step = steps.shift();
        if (step instanceof Error) {
          throw step;
        } else if (step === undefined) {
          await setTimeout(2, undefined, { ref: false });
        } else {
          yield step;
        }
      }
    },
  });
  const kv = new Client({ endpoints: server.url, routing: false, timeoutMs: 30_000 });
  t.after(async () => {
    kv.close();
    await server[Symbol.asyncDispose]();
  });
  return { kv, steps, requests, ended: () => signals.every((signal) => signal.aborted) };
}

const keys = (cache: Cache): string => cache.entries().map(({ key }) => key).join(" ");

test("a cache follows a filtered prefix, in the server's key order", async (t) => {
  const { kv, steps, requests } = await feed(t, message("=p\u{10000} =p\uffff"), message("=p", "t1"));
  const loading = new AbortController();
  using cache = await kv.cache("p", { filter: [{ pointer: "/n", exists: true }], signal: loading.signal });
  loading.abort();
  assert.deepEqual(requests.map(({ prefixes, state, filter }) => [prefixes, state, filter.length]), [[["p"], true, 1]]);
  assert.deepEqual([keys(cache), cache.size, cache.get("p")?.json(), cache.get("p2")], ["p p\uffff p\u{10000}", 3, 1, undefined]);
  assert.throws(() => cache.get("q"), { kind: "invalid-argument" });
  steps.push(message("!p -p\uffff ~p\u{10000} =p2", "t2"));
  await until(() => keys(cache) === "p2");
});

test("a cache serves the old state until a reset completes", async (t) => {
  const { kv, steps, requests } = await feed(t, message("=a", "t1"));
  const cache = await kv.cache("");
  const loaded = performance.now();
  steps.push(message("=b", "", true), refusal(Code.Unavailable, "SHUTTING_DOWN"));
  await until(() => requests.length === 2);
  const resumed = performance.now();
  assert.equal(keys(cache), "a");
  assert.ok(cache.ageMs >= resumed - loaded);
  steps.push(message("=c"), message("=d", "t2"));
  await until(() => keys(cache) !== "a");
  assert.equal(keys(cache), "c d");
  assert.ok(cache.ageMs <= performance.now() - resumed);
});

test("a load that is cancelled or times out ends its watch", async (t) => {
  const { kv, steps, ended } = await feed(t, message("=a"));
  const loading = new AbortController();
  const cache = kv.cache("", { signal: loading.signal });
  await until(() => steps.length === 0);
  loading.abort();
  await assert.rejects(cache, { code: "CANCELLED" });
  await assert.rejects(kv.cache("", { timeoutMs: 200 }), { kind: "deadline-exceeded" });
  await until(ended);
});

test("a final error fails the load or later reads", async (t) => {
  const { kv, steps } = await feed(t, DENIED, message("=a", "t1"));
  await assert.rejects(kv.cache(""), { kind: "permission-denied" });
  const cache = await kv.cache("");
  steps.push(DENIED);
  await assert.rejects(until(() => cache.size !== 1), { kind: "permission-denied" });
  assert.throws(() => cache.entries(), { kind: "permission-denied" });
});

for (const [name, allowed, needed] of [["maxKeys", 2, 3], ["maxBytes", 4, 7]] as const) {
  test(`exceeding ${name} is final`, async (t) => {
    // Resets, overwrites and removals free their share of the bound.
    const { kv, steps, ended } = await feed(t, message("=x =y"), message("=a =b =a -z ~b =c", "t1", true));
    await assert.rejects(kv.cache("", { [name]: 0 }), { kind: "invalid-argument" });
    const cache = await kv.cache("", { [name]: allowed });
    steps.push(message("=é", "t2"));
    const expected = { reason: "CACHE_TOO_LARGE", message: new RegExp(`${name} of at least ${needed}, but it is ${allowed}`) };
    await assert.rejects(until(() => cache.size !== 2), expected);
    await until(ended);
  });
}

for (const closed of ["cache", "client"]) {
  test(`closing the ${closed} fails reads and ends the watch`, async (t) => {
    const { kv, ended } = await feed(t, message("=a", "t1"));
    using cache = await kv.cache("");
    (closed === "cache" ? cache : kv).close();
    assert.throws(() => cache.get("a"), { code: "CANCELLED", message: `the ${closed} is closed` });
    await until(ended);
  });
}

test("onChange reports applied changes in order, and only the differences after a reset", async (t) => {
  const kept = message("=kept");
  const { kv, steps } = await feed(t, kept, message("=a =b =c", "t1"), message("=a -b -none =d", "t2"));
  const calls: string[] = [];
  const cache: Cache = await kv.cache("", {
    async onChange(key, previous, current) {
      const before = keys(cache);
      await setTimeout(1);
      assert.equal(keys(cache), before);
      assert.equal(cache.get(key), current);
      calls.push(`${key} ${previous ? (current ? "changed" : "removed") : "added"}`);
    },
  });

  steps.push(message("=a", "", true), kept, message("=d =z", "t3"));
  await until(() => cache.size > 0 && calls.includes("z added"));
  assert.deepEqual(calls, ["a changed", "b removed", "d added", "a changed", "c removed", "d changed", "z added"]);
});

test("a cache applies all changes up to a token before it calls onChange", async (t) => {
  const { kv, steps } = await feed(t, message("=a", "t1"));
  const calls: string[] = [];
  using cache: Cache = await kv.cache("", { onChange: (key) => calls.push(`${key}: ${keys(cache)}`) });

  steps.push(message("=b"), message("-a =c", "t2"));
  await until(() => calls.length === 3);
  assert.deepEqual(calls, ["b: b c", "a: b c", "c: b c"]);
});

test("onChange may close the cache, even during a reset", async (t) => {
  const { kv, ended } = await feed(t, message("=a =b", "t1"), message("=c", "t2", true));
  const warn = t.mock.method(console, "warn", () => undefined);
  const onChange = t.mock.fn(() => cache.close());
  const cache: Cache = await kv.cache("", { onChange });

  await until(ended);
  assert.deepEqual([onChange.mock.callCount(), warn.mock.callCount()], [1, 0]);
});

test("a failing onChange is final, and is logged", async (t) => {
  const { kv, steps, ended } = await feed(t, message("=a", "t1"));
  await assert.rejects(kv.cache("", { *onChange() {} }), /onChange must be a plain or async function/);

  const warn = t.mock.method(console, "warn", () => undefined);
  const cause = new Error("broken");
  const cache = await kv.cache("", { onChange: () => Promise.reject(cause) });
  steps.push(message("=b", "t2"));

  await until(ended);
  assert.throws(() => cache.size, { reason: "CALLBACK_FAILED", metadata: { key: "b" }, cause });
  assert.equal(warn.mock.callCount(), 1);
});

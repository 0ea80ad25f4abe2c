// Tests each method's requests, results and client-side validation.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";

import { Code } from "@connectrpc/connect";

import type { Item, RangeRequest } from "../gen/kvstore/v1/kv_pb.js";
import { bounded } from "../src/channels.js";
import { Entry } from "../src/entry.js";
import { Client } from "../src/node.js";
import { fake, refusal, TestClient, TestClock, watchTimers, type Handlers } from "./fake.js";

const item = (key: string, value = "1") => ({ key, version: 1n, content: { case: "value", value } as const });

/** Serves `count` keys in pages of the requested size (default 1000). Records the requests. */
function pages(count: number): { handlers: Handlers; requests: RangeRequest[] } {
  const requests: RangeRequest[] = [];
  const range: Handlers["range"] = (request) => {
    requests.push(request);
    const first = Number(request.pageToken || 0);
    const end = Math.min(first + (request.limit ?? 1000), count);
    const items = Array.from({ length: end - first }, (_, n) => item(`k${first + n}`));
    return { items, nextPageToken: end < count ? String(end) : "" };
  };
  return { handlers: { range }, requests };
}

async function count(entries: AsyncIterable<unknown>): Promise<number> {
  let n = 0;
  for await (const _ of entries) {
    n++;
  }
  return n;
}

test("a missing key is undefined, any other NOT_FOUND is an error", async () => {
  let reason = "KEY_NOT_FOUND";
  await using server = await fake({
    get: () => {
      throw refusal(Code.NotFound, reason);
    },
  });
  using client = new Client({ endpoints: server.url });
  assert.equal(await client.get("a"), undefined);
  reason = "UNKNOWN_PATH";
  await assert.rejects(client.get("a"), { name: "KvError", code: "NOT_FOUND", reason, kind: "other" });
});

test("an entry shows what was stored: text with its decoded view, or bytes", async () => {
  await using server = await fake({
    get: ({ key }) =>
      key === "raw"
        ? { key, version: 2n ** 64n - 1n, content: { case: "raw", value: Uint8Array.of(0, 255) } }
        : { key, version: 1n, ttl: 9, content: { case: "value", value: '{"n":  1.0}' } },
  });
  using client = new Client({ endpoints: server.url });
  const json = await client.get("json");
  assert.equal(json?.text, '{"n":  1.0}');
  assert.deepEqual(json?.json<{ n: number }>(), { n: 1 });
  assert.equal(json?.ttl, 9);
  assert.equal(json?.raw, undefined);
  const raw = await client.get("raw");
  assert.deepEqual(raw?.raw, Uint8Array.of(0, 255));
  assert.equal(raw?.version, 2n ** 64n - 1n);
  assert.equal(raw?.text, undefined);
  assert.throws(() => raw?.json(), { name: "TypeError", message: 'the entry of key "raw" holds raw bytes, not JSON' });
});

test("put encodes values as JSON, putText sends text as it is, putRaw bytes", async () => {
  const sent: unknown[] = [];
  await using server = await fake({
    put: ({ content, ttl, ifVersion }) => {
      sent.push([content.value, ttl, ifVersion]);
      return { version: 1n };
    },
  });
  using client = new Client({ endpoints: server.url });
  await client.put("a", { b: [1, null, "é"] }, { ttl: 59.1, ifVersion: 0n });
  await client.put("a", "text");
  await client.put("a", null);
  await client.putText("a", " [1.0] ");
  await client.putRaw("a", Uint8Array.of(1, 2), { ifVersion: 2n ** 64n - 1n });
  assert.deepEqual(sent, [
    ['{"b":[1,null,"é"]}', 60, 0n],
    ['"text"', undefined, undefined],
    ["null", undefined, undefined],
    [" [1.0] ", undefined, undefined],
    [Uint8Array.of(1, 2), undefined, 2n ** 64n - 1n],
  ]);
});

test("a large text arrives unchanged, with the other fields of its put", async () => {
  let sent: unknown;
  await using server = await fake({ put: ({ key, content, ttl }) => ((sent = [key, content.value, ttl]), { version: 1n }) });
  using client = new Client({ endpoints: server.url });
  const text = JSON.stringify("aé東😀".repeat(20_000));
  await client.putText("a", text, { ttl: 9 });
  assert.deepEqual(sent, ["a", text, 9]);
});

test("a batch takes an object or a map, and every key that a string can be", async () => {
  const sent: [string, string][][] = [];
  await using server = await fake({
    batchPut: ({ entries }) => {
      sent.push(Object.entries(entries));
      return { count: Object.keys(entries).length };
    },
  });
  using client = new Client({ endpoints: server.url });
  assert.equal(await client.batchPut({ a: 1, b: { c: 2 } }), 2);
  assert.equal(await client.batchPutText(new Map([["x", "1 "], ["constructor", "[]"]])), 2);
  assert.deepEqual(sent, [
    [["a", "1"], ["b", '{"c":2}']],
    [["x", "1 "], ["constructor", "[]"]],
  ]);
});

test("what protobuf cannot carry is refused before anything is sent", async () => {
  await using server = await fake({});
  using client = new Client({ endpoints: server.url });
  const refused: [string, () => Promise<unknown>][] = [
    ["INVALID_KEY", () => client.get("half \ud83d of a pair")],
    ["INVALID_KEY", () => client.put(7 as unknown as string, 1)],
    ["INVALID_KEY", () => client.batchGet(["ok", "\udc00"])],
    ["INVALID_KEY", () => client.batchPut({ "\udc00": 1 })],
    ["INVALID_KEY", () => client.range({ prefix: "\udc00" }).next()],
    ["INVALID_KEY", () => client.scan({ start: "\udc00" }).next()],
    ["INVALID_JSON", () => client.put("a", undefined)],
    ["INVALID_JSON", () => client.put("a", () => 1)],
    ["INVALID_JSON", () => client.putText("a", '"\ud83d"')],
    ["INVALID_JSON", () => client.batchPutText({ a: 1 as unknown as string })],
    ["INVALID_VALUE", () => client.putRaw("a", "text" as unknown as Uint8Array)],
    ["INVALID_TTL", () => client.put("a", 1, { ttl: NaN })],
    ["INVALID_TTL", () => client.put("a", 1, { ttl: -1 })],
    ["INVALID_TTL", () => client.batchPut({ a: 1 }, { ttl: 2 ** 32 })],
    ["INVALID_VERSION", () => client.put("a", 1, { ifVersion: -1n })],
    ["INVALID_VERSION", () => client.delete("a", { ifVersion: 2n ** 64n })],
    ["INVALID_VERSION", () => client.delete("a", { ifVersion: 1 as unknown as bigint })],
    ["INVALID_REQUEST_ID", () => client.delete("a", { requestId: "\udc00" })],
    ["INVALID_LIMIT", () => client.range({ limit: 1.5 }).next()],
    ["INVALID_LIMIT", () => client.range({ pageSize: -1 }).next()],
    ["INVALID_LIMIT", () => client.scan({ limit: NaN }).next()],
    ["INVALID_CONSISTENCY", () => client.get("a", { consistency: "eventual" as "stale" })],
  ];
  for (const [reason, call] of refused) {
    await assert.rejects(call, { name: "KvError", kind: "invalid-argument", code: "INVALID_ARGUMENT", reason });
  }
});

test("a value that JSON would lose is refused, with the path to it", async () => {
  await using server = await fake({});
  using client = new Client({ endpoints: server.url });
  const cycle: { list: unknown[] } = { list: [1] };
  cycle.list.push({ back: cycle });
  const again = { a: 1 };
  for (const [value, message, name = "KvError"] of [
    [NaN, "value is NaN, which JSON cannot express"],
    [undefined, "value is undefined, which JSON cannot express"],
    [{ a: [1, { "b c": -Infinity }] }, 'value.a[1]["b c"] is -Infinity, which JSON cannot express'],
    [[undefined], "value[0] is undefined, which JSON cannot express"],
    [{ f: () => 1 }, "value.f is a function, which JSON cannot express"],
    [{ s: Symbol("s") }, "value.s is a symbol, which JSON cannot express"],
    [{ at: new Date(NaN) }, "value.at is an invalid date, which JSON cannot express"],
    [{ tags: new Set(["a"]) }, "value.tags is a Set, which JSON cannot express; convert it to plain data, or give it a toJSON method"],
    [Promise.resolve(1), "value is a Promise, which JSON cannot express"],
    [{ again, list: [again, { n: NaN }] }, "value.list[1].n is NaN, which JSON cannot express"],
    [cycle, "value.list[1].back is an object that contains itself, which JSON cannot express", "TypeError"],
  ] as const) {
    await assert.rejects(client.put("a", value), { name, message });
  }
  await assert.rejects(client.batchPut({ a: 1, "b/c": { d: NaN } }), { message: 'entries["b/c"].d is NaN, which JSON cannot express' });
});

test("a value is stored as JSON.stringify writes it", async () => {
  let stored: unknown;
  await using server = await fake({
    put: ({ content }) => {
      stored = content.value;
      return { version: 1n };
    },
  });
  using client = new Client({ endpoints: server.url });
  const shared = { a: 1 };
  const values = [
    { left: undefined, out: 1 },
    { at: new Date(0), absent: { toJSON: () => undefined }, nothing: { toJSON: () => null } },
    [shared, shared, [[]], Object.create(null)],
    { __proto__: null, n: -0, text: "\ud83d" },
  ];
  for (const value of values) {
    await client.put("a", value);
    assert.equal(stored, JSON.stringify(value));
  }
});

test("long numbers are found anywhere, but never inside strings", (t) => {
  const json = (value: string) => new Entry({ key: "a", version: 1n, content: { case: "value", value } } as Item).json<unknown[]>();
  for (const before of ['"\\""', '"\\\\"', "1,".repeat(1_000) + "1", JSON.stringify("\n".repeat(4_000_000))]) {
    assert.equal(json(`[${before},-9007199254740993]`).at(-1), -9007199254740993n);
  }

  // A reviver is several times slower.
  const parse = t.mock.method(JSON, "parse");
  json('["550e8400-e29b-41d4-a716-446655440000","\\"1234567890123456789",0.30000000000000004,1e21]');
  assert.deepEqual(parse.mock.calls.map((call) => call.arguments.length), [1]);
});

test("an entry becomes plain JSON", () => {
  const entry = (content: Item["content"], ttl?: number) => new Entry({ key: "a", version: 2n ** 64n - 1n, ttl, content } as Item);
  const shown = JSON.stringify([
    entry({ case: "value", value: '{"n": 1.0}' }, 9),
    entry({ case: "raw", value: Uint8Array.of(0, 255) }),
    entry({ case: undefined }),
  ]);
  assert.deepEqual(JSON.parse(shown), [
    { key: "a", version: "18446744073709551615", ttl: 9, text: '{"n": 1.0}' },
    { key: "a", version: "18446744073709551615", raw: "AP8=" },
    { key: "a", version: "18446744073709551615" },
  ]);
});

test("endpoints are urls or host:port; the environment stands in for them", async () => {
  await using server = await fake({ stats: () => ({ node: "n1" }) });
  const { host, port } = new URL(server.url);
  for (const endpoints of [server.url, `${server.url}/`, host, [host], `${host}, localhost:${port}`]) {
    using client = new Client({ endpoints });
    assert.equal((await client.stats()).node, "n1");
  }
  for (const endpoints of ["n1:80", "http://n1", "https://kv.example", "[::1]:9090"]) {
    new Client({ endpoints }).close();
  }
  for (const endpoints of ["", [], "ftp://x", "http://", "a b:1", "a", "a:port", "a:1,,b:2", "http://a:1/path", "http://u@a:1", "http://a:1?b"]) {
    assert.throws(() => new Client({ endpoints }), { name: "KvError", kind: "invalid-argument" });
  }
  const before = process.env["KVSTORE_ENDPOINTS"];
  process.env["KVSTORE_ENDPOINTS"] = host;
  try {
    using client = new Client();
    assert.equal((await client.stats()).node, "n1");
  } finally {
    if (before === undefined) {
      delete process.env["KVSTORE_ENDPOINTS"];
    } else {
      process.env["KVSTORE_ENDPOINTS"] = before;
    }
  }
});

test("a socket that does not get connected is given up, one that does is left alone", async (t) => {
  const timers = watchTimers(t, 5_000);
  await using server = await fake({});
  const socket = bounded(net.connect(Number(new URL(server.url).port), "127.0.0.1"), 60_000);
  assert.equal(timers.waiting.size, 1);
  await once(socket, "connect");
  assert.equal(timers.waiting.size, 0);
  const [error] = (await once(bounded(new net.Socket(), 8), "error")) as [NodeJS.ErrnoException];
  assert.equal(error.code, "ETIMEDOUT");
});

test("a range fetches a page only when the loop gets there", async () => {
  const { handlers, requests } = pages(10);
  await using server = await fake(handlers);
  using client = new Client({ endpoints: server.url });
  const seen: string[] = [];
  for await (const { key } of client.range({ prefix: "k", pageSize: 3 })) {
    seen.push(key);
    assert.equal(requests.length, Math.ceil(seen.length / 3));
    if (seen.length === 4) {
      break;
    }
  }
  assert.deepEqual(seen, ["k0", "k1", "k2", "k3"]);
  assert.deepEqual(requests.map(({ pageToken, limit, prefix }) => [pageToken, limit, prefix]), [["", 3, "k"], ["3", 3, "k"]]);
});

test("a limit counts entries over all pages and asks for no more than it needs", async () => {
  const { handlers, requests } = pages(5000);
  await using server = await fake(handlers);
  using client = new Client({ endpoints: server.url });
  assert.equal(await count(client.range()), 5000);
  assert.deepEqual(requests.splice(0).map(({ limit }) => limit), Array(5).fill(undefined));
  assert.equal(await count(client.range({ limit: 1001 })), 1001);
  assert.deepEqual(requests.splice(0).map(({ limit }) => limit), [undefined, 1]);
  assert.equal(await count(client.range({ limit: 25, pageSize: 10 })), 25);
  assert.deepEqual(requests.splice(0).map(({ limit }) => limit), [10, 10, 5]);
});

test("a server's large pages do not exceed the limit", async () => {
  const items = Array.from({ length: 700 }, (_, n) => item(`k${n}`));
  await using server = await fake({ range: () => ({ items, nextPageToken: "more" }) });
  using client = new Client({ endpoints: server.url });
  assert.equal(await count(client.range({ limit: 1300 })), 1300);
});

test("each page of a range is retried by itself", async () => {
  const { handlers, requests } = pages(4);
  const { range } = handlers;
  let failures = 0;
  handlers.range = (request, context) => {
    if (request.pageToken === "2" && failures++ === 0) {
      throw refusal(Code.Unavailable, "NO_LEADER");
    }
    return range!(request, context);
  };
  await using server = await fake(handlers);
  using client = new TestClient({ endpoints: server.url }, new TestClock());
  assert.equal(await count(client.range({ pageSize: 2 })), 4);
  assert.equal(failures, 2);
  assert.equal(requests.length, 2);
});

for (const end of ["cancel", "close"] as const) {
  for (const method of ["range", "scan"] as const) {
    test(`a ${method} ends at the next entry after ${end}`, async () => {
      const items = Array.from({ length: 1000 }, (_, n) => item(`k${n}`));
      await using server = await fake({ range: () => ({ items }) });
      using client = new Client({ endpoints: server.url });
      const abort = new AbortController();
      let seen = 0;
      const walk = async (): Promise<void> => {
        for await (const _ of client[method]({ signal: abort.signal })) {
          if (++seen === 3) {
            end === "cancel" ? abort.abort() : client.close();
          }
        }
      };
      await assert.rejects(walk(), { name: "KvError", kind: "other", code: "CANCELLED" });
      assert.equal(seen, 3);
    });
  }
}

test("keys that start with a byte order mark are returned unchanged", async () => {
  const keys = ["a", "\ufeffa", "\ufeff\ufeffa"];
  await using server = await fake({ range: () => ({ items: keys.map((key) => item(key)) }) });
  using client = new Client({ endpoints: server.url });
  const seen: string[] = [];
  for await (const { key } of client.range()) {
    seen.push(key);
  }
  assert.deepEqual(seen, keys);
});

// Tests a scan's requests against a scripted server: when it takes and renews a snapshot, and how it ends.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code, type HandlerContext } from "@connectrpc/connect";

import { Consistency, type RangeRequest } from "../gen/kvstore/v1/kv_pb.js";
import { grpcWeb } from "../src/channels.js";
import type { ScanOptions } from "../src/client-options.js";
import { Client, type KvError } from "../src/node.js";
import { fake, freezeTimers, hang, refusal, TestClient, TestClock, type Handlers } from "./fake.js";

/** Serves the keys 0 to `count` - 1 in pages of at most 3. `before` runs before each response, and may throw. */
function pages(count: number, before?: (request: RangeRequest, context: HandlerContext) => unknown) {
  const requests: RangeRequest[] = [];
  const range: Handlers["range"] = async (request, context) => {
    requests.push(request);
    await before?.(request, context);
    const first = Number(request.pageToken);
    const end = Math.min(first + Math.min(request.limit ?? 3, 3), count);
    const items = Array.from({ length: end - first }, (_, n) => ({ key: String(first + n), version: 1n }));
    return { items, nextPageToken: end < count ? String(end) : "" };
  };
  // Formats each request as its consistency, "@token" and "/limit".
  const log = (): string =>
    requests.map(({ consistency, pageToken, limit }) => `${Consistency[consistency]}${pageToken && `@${pageToken}`}${limit ? `/${limit}` : ""}`).join(" ");
  return { handlers: { range }, requests, log };
}

/** Returns the keys of a scan, and how it ended. `consume` runs after each entry. */
async function walk(client: TestClient, options?: ScanOptions, consume?: () => unknown): Promise<{ keys: string; error?: KvError }> {
  let keys = "";
  try {
    for await (const { key } of client.scan(options)) {
      keys += key;
      await consume?.();
    }
    return { keys };
  } catch (error) {
    return { keys, error: error as KvError };
  }
}

const STARTS: [name: string, count: number, options: ScanOptions, keys: string, requests: string][] = [
  ["an empty scan takes no snapshot", 0, {}, "", "UNSPECIFIED"],
  ["a scan of one page takes no snapshot", 3, {}, "012", "UNSPECIFIED"],
  ["a scan whose first page satisfies the limit takes no snapshot", 9, { limit: 3 }, "012", "UNSPECIFIED/3"],
  ["a scan of two pages restarts in a snapshot", 5, {}, "01234", "UNSPECIFIED SNAPSHOT SNAPSHOT@3"],
  ["the discarded page does not count towards the limit", 9, { limit: 4 }, "0123", "UNSPECIFIED/4 SNAPSHOT/4 SNAPSHOT@3/1"],
  ["a linearizable scan restarts in a snapshot", 4, { consistency: "linearizable" }, "0123", "LINEARIZABLE SNAPSHOT SNAPSHOT@3"],
  ["a snapshot scan starts in a snapshot", 4, { consistency: "snapshot" }, "0123", "SNAPSHOT SNAPSHOT@3"],
  ["a stale scan takes no snapshot", 4, { consistency: "stale" }, "0123", "STALE STALE@3"],
  ["a lease scan takes no snapshot", 4, { consistency: "lease" }, "0123", "LEASE LEASE@3"],
];

for (const [name, count, options, keys, requests] of STARTS) {
  test(name, async () => {
    const { handlers, log } = pages(count);
    await using server = await fake(handlers);
    using client = new TestClient({ endpoints: server.url }, new TestClock());
    assert.deepEqual([await walk(client, options), log()], [{ keys }, requests]);
  });
}

test("a scan restarts with the same query", async () => {
  const { handlers, requests } = pages(4);
  await using server = await fake(handlers);
  using client = new TestClient({ endpoints: server.url }, new TestClock());
  await walk(client, { prefix: "p", start: "pa", end: "pz", reverse: true, filter: [{ pointer: "/a", exists: true }], fields: ["/a"] });

  const [first, second] = requests;
  assert.deepEqual(second, { ...first, consistency: Consistency.SNAPSHOT });
  assert.deepEqual([second?.prefix, second?.reverse, second?.filter.length, second?.fields], ["p", true, 1, ["/a"]]);
});

const RENEWALS: [name: string, perEntryMs: number, options: ScanOptions, keys: string, requests: string][] = [
  ["not within 20 s of a page", 9_999, {}, "0123456", "UNSPECIFIED SNAPSHOT SNAPSHOT@3 SNAPSHOT@6"],
  ["before every entry", 20_000, {}, "0123456", "UNSPECIFIED SNAPSHOT SNAPSHOT@3/1 SNAPSHOT@4/1 SNAPSHOT@5/1 SNAPSHOT@6/1"],
  ["and then reads full pages", 10_000, { consistency: "snapshot" }, "0123456", "SNAPSHOT SNAPSHOT@3/1 SNAPSHOT@4"],
  ["up to the limit", 20_000, { consistency: "snapshot", limit: 4 }, "0123", "SNAPSHOT/4 SNAPSHOT@3/1"],
  ["not if the buffer covers the limit", 20_000, { consistency: "snapshot", limit: 3 }, "012", "SNAPSHOT/3"],
  ["not without a snapshot", 20_000, { consistency: "stale" }, "0123456", "STALE STALE@3 STALE@6"],
];

for (const [name, perEntryMs, options, keys, requests] of RENEWALS) {
  test(`a slow scan renews its snapshot: ${name}`, async () => {
    const { handlers, log } = pages(7);
    await using server = await fake(handlers);
    const clock = new TestClock();
    using client = new TestClient({ endpoints: server.url }, clock);
    assert.deepEqual([await walk(client, options, () => clock.sleep(perEntryMs)), log()], [{ keys }, requests]);
  });
}

for (const [name, perEntryMs, expected, requests] of [
  ["page", 0, "012", "UNSPECIFIED SNAPSHOT SNAPSHOT@3"],
  ["renewal", 60_000, "0", "UNSPECIFIED SNAPSHOT SNAPSHOT@3/1"],
] as const) {
  test(`SNAPSHOT_GONE at a ${name} ends a scan`, async () => {
    const { handlers, log } = pages(7, ({ pageToken }) => pageToken && Promise.reject(refusal(Code.FailedPrecondition, "SNAPSHOT_GONE")));
    await using server = await fake(handlers);
    const clock = new TestClock();
    using client = new TestClient({ endpoints: server.url }, clock);
    const { keys, error } = await walk(client, {}, () => clock.sleep(perEntryMs));
    assert.deepEqual([keys, error?.reason, log()], [expected, "SNAPSHOT_GONE", requests]);
  });
}

for (const [failures, keys, kind] of [
  [10, "0123456", undefined],
  [11, "", "unavailable"],
] as const) {
  test(`each page of a scan gets 10 retries (${failures} failures)`, async () => {
    let attempts = 0;
    const { handlers } = pages(7, () => ++attempts % (failures + 1) !== 0 && Promise.reject(refusal(Code.Unavailable, "NO_LEADER")));
    await using server = await fake(handlers);
    using client = new TestClient({ endpoints: server.url, timeoutMs: 60_000 }, new TestClock(0));
    const result = await walk(client);
    assert.deepEqual([result.keys, result.error?.kind], [keys, kind]);
  });
}

for (const [name, timeoutMs, keys, kind, timeouts] of [
  ["the client's timeout applies to each page of a scan", undefined, "012345678", undefined, [5_000, 5_000, 5_000, 5_000]],
  ["timeoutMs covers the whole scan", 9_000, "01234", "deadline-exceeded", [9_000, 9_000, 3_000]],
] as const) {
  test(name, { timeout: 60_000 }, async (t) => {
    freezeTimers(t);
    const seen: number[] = [];
    const { handlers } = pages(9, (_, { requestHeader }) => seen.push(Number.parseInt(requestHeader.get("grpc-timeout") ?? "", 10)));
    await using server = await fake(handlers);
    const clock = new TestClock();
    using client = new TestClient({ endpoints: server.url }, clock);
    const result = await walk(client, { timeoutMs }, () => clock.sleep(2_000));
    assert.deepEqual([result.keys, result.error?.kind, seen], [keys, kind, timeouts]);
  });
}

/** Serves the first page, and never the second. `reached` resolves when the second is requested. */
function stuck(): { handlers: Handlers; reached: Promise<void> } {
  const { promise: reached, resolve } = Promise.withResolvers<void>();
  const { handlers } = pages(7, async (request, context) => {
    if (request.pageToken !== "") {
      resolve();
      await hang(request, context);
    }
  });
  return { handlers, reached };
}

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`${transport}: a scan whose connection is cut continues its snapshot at the next endpoint`, async () => {
    await using first = await fake(pages(7, ({ pageToken }) => pageToken && first.crash()).handlers, transport);
    const { handlers, log } = pages(7);
    await using second = await fake(handlers, transport);
    using client = new TestClient({ endpoints: [first.url, second.url], transport }, new TestClock());
    assert.deepEqual([await walk(client), log()], [{ keys: "0123456" }, "SNAPSHOT@3 SNAPSHOT@6"]);
  });

  test(`${transport}: a signal ends a scan that waits for a page`, { timeout: 10_000 }, async () => {
    const { handlers, reached } = stuck();
    await using server = await fake(handlers, transport);
    using client = new TestClient({ endpoints: server.url, transport, timeoutMs: 60_000 }, new TestClock());
    const abort = new AbortController();
    void reached.then(() => abort.abort(new Error("enough")));
    const { keys, error } = await walk(client, { signal: abort.signal });
    assert.deepEqual([keys, error?.code, error?.kind, (error?.cause as Error | undefined)?.message], ["012", "CANCELLED", "other", "enough"]);
  });
}

test("close ends a scan that waits for a page, even if the channel cannot be closed, as in a browser", { timeout: 10_000 }, async (t) => {
  const { handlers, reached } = stuck();
  await using server = await fake(handlers, "grpc-web");
  const channel = grpcWeb(server.url);
  t.after(() => channel.close?.());
  const client = new Client({ endpoints: server.url, timeoutMs: 60_000, connect: () => ({ transport: channel.transport }) });
  void reached.then(() => client.close());
  await assert.rejects(Array.fromAsync(client.scan()), { code: "CANCELLED", message: "the client is closed" });
});

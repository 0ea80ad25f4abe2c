// Tests that unknown options, and options that do not apply, are rejected before anything is sent.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Transport } from "@connectrpc/connect";

import { Client as BrowserClient } from "../src/browser.js";
import { changeFeeds, Client, jobQueues, KvError, type Transaction } from "../src/node.js";

/** Passes a value without type checks, as plain JavaScript does. */
const untyped = (value: unknown): never => value as never;

/** Returns a client whose transport records each request and responds with an empty result. */
function recordingClient(): { kv: Client; sent: Record<string, unknown>[] } {
  const sent: Record<string, unknown>[] = [];
  const transport = {
    async unary(_method: unknown, _signal: unknown, _timeout: unknown, _headers: unknown, request: Record<string, unknown>) {
      sent.push(request);
      return { message: { items: [], results: [], failedConditions: [], nextPageToken: "", succeeded: true, content: {} } };
    },
    async stream(_method: unknown, _signal: unknown, _timeout: unknown, _headers: unknown, input: AsyncIterable<Record<string, unknown>>) {
      for await (const request of input) {
        sent.push(request);
      }
      const responses = async function* () {
        yield { key: "a", content: {}, reset: true, events: [], token: "" };
      };
      return { message: responses() };
    },
  } as unknown as Transport;
  return { kv: new Client({ connect: () => ({ transport }) }), sent };
}

async function assertRejected(call: (kv: Client) => unknown, message: RegExp): Promise<void> {
  const { kv, sent } = recordingClient();
  await assert.rejects(
    async () => call(kv),
    (error) => error instanceof KvError && error.kind === "invalid-argument" && (assert.match(error.message, message), true),
  );
  assert.deepEqual(sent, []);
}

type Methods = Exclude<keyof Client, "close" | "election" | symbol>;
const bytes = Uint8Array.of(1);

/** The type makes a new method a compile error until it is listed here. */
const METHODS: Record<Methods, (kv: Client, options: never) => unknown> = {
  put: (kv, options) => kv.put("a", 1, options),
  putText: (kv, options) => kv.putText("a", "1", options),
  putRaw: (kv, options) => kv.putRaw("a", bytes, options),
  get: (kv, options) => kv.get("a", options),
  delete: (kv, options) => kv.delete("a", options),
  deleteRange: (kv, options) => kv.deleteRange(options),
  batchPut: (kv, options) => kv.batchPut({ a: 1 }, options),
  batchPutText: (kv, options) => kv.batchPutText({ a: "1" }, options),
  batchGet: (kv, options) => kv.batchGet(["a"], options),
  txn: (kv, options) => kv.txn(options),
  transact: (kv, options) => kv.transact((t) => t.put("a", 1), options),
  enqueue: (kv, options) => kv.enqueue("q", 1, options),
  enqueueText: (kv, options) => kv.enqueueText("q", "1", options),
  range: (kv, options) => kv.range(options).next(),
  scan: (kv, options) => kv.scan(options).next(),
  watch: (kv, options) => kv.watch(options).next(),
  stats: (kv, options) => kv.stats(options),
  touch: (kv, options) => kv.touch("a", 1, options),
  mergePatch: (kv, options) => kv.mergePatch("a", {}, options),
  mergePatchText: (kv, options) => kv.mergePatchText("a", "{}", options),
  jsonPatch: (kv, options) => kv.jsonPatch("a", [], options),
  jsonPatchText: (kv, options) => kv.jsonPatchText("a", "[]", options),
  listFolder: (kv, options) => kv.listFolder(options).next(),
  count: (kv, options) => kv.count(options),
  query: (kv, options) => kv.query(options).next(),
  queryPage: (kv, options) => kv.queryPage(options),
  queryCount: (kv, options) => kv.queryCount(options),
  explain: (kv, options) => kv.explain(options),
  createIndex: (kv, options) => kv.createIndex("a", options),
  listIndexes: (kv, options) => kv.listIndexes(options),
  dropIndex: (kv, options) => kv.dropIndex("a", options),
  grantLease: (kv, options) => kv.grantLease(1, options),
  renewLeases: (kv, options) => kv.renewLeases([1n], options),
  revokeLease: (kv, options) => kv.revokeLease(1n, options),
  getLease: (kv, options) => kv.getLease(1n, options),
  listLeases: (kv, options) => kv.listLeases(options).next(),
  lease: (kv, options) => kv.lease(1, options),
  lock: (kv, options) => kv.lock("a", options),
  tryLock: (kv, options) => kv.tryLock("a", options),
  cache: (kv, options) => kv.cache("a", options),
};

const OTHER_CALLS: Record<string, (kv: Client, options: never) => unknown> = {
  "the Node constructor": (_, options) => new Client(options),
  "the browser constructor": (_, options) => new BrowserClient(options),
  "Election.campaign": (kv, options) => kv.election("a").campaign(1, options),
  "Election.leader": (kv, options) => kv.election("a").leader(options),
  "Election.observe": (kv, options) => kv.election("a").observe(options).next(),
  "Transaction.put": (kv, options) => kv.transact((t) => t.put("a", 1, options)),
  "Transaction.putText": (kv, options) => kv.transact((t) => t.putText("a", "1", options)),
  "Transaction.putRaw": (kv, options) => kv.transact((t) => t.putRaw("a", bytes, options)),
  "Transaction.enqueue": (kv, options) => kv.transact((t) => t.enqueue("q", 1, options)),
  "Transaction.enqueueText": (kv, options) => kv.transact((t) => t.enqueueText("q", "1", options)),
  claimJobs: (kv, options) => jobQueues(kv).claimJobs("q", options),
  renewClaims: (kv, options) => jobQueues(kv).renewClaims(["c"], options),
  failJob: (kv, options) => jobQueues(kv).failJob("c", "failed", options),
  retryDeadJobs: (kv, options) => jobQueues(kv).retryDeadJobs("q", options),
  listQueues: (kv, options) => jobQueues(kv).listQueues(options).next(),
  work: (kv, options) => jobQueues(kv).work("q", () => undefined, options),
  createFeed: (kv, options) => changeFeeds(kv).createFeed("f", options),
  deleteFeed: (kv, options) => changeFeeds(kv).deleteFeed("f", options),
  listFeeds: (kv, options) => changeFeeds(kv).listFeeds(options),
  readFeed: (kv, options) => changeFeeds(kv).readFeed("f", 1n, options),
  acknowledgeFeed: (kv, options) => changeFeeds(kv).acknowledgeFeed("f", 1n, "t", options),
  consume: (kv, options) => changeFeeds(kv).consume("f", () => undefined, options),
};

for (const [name, call] of Object.entries({ ...METHODS, ...OTHER_CALLS })) {
  test(`${name} rejects an unknown option, and options that are not an object`, async () => {
    await assertRejected((kv) => call(kv, untyped({ colour: "red" })), /unknown option "colour"/);
    for (const options of [60, "a/", null, ["a"], new Map([["ttl", 1]]), Promise.resolve({}), new AbortController().signal]) {
      await assertRejected((kv) => call(kv, untyped(options)), /options must be an object/);
    }
  });
}

test("Transaction.get and Transaction.delete reject options, but work as callbacks", async () => {
  for (const method of ["get", "delete"] as const) {
    const run = (t: Transaction): unknown => Reflect.apply(t[method], t, ["a", { ifVersion: 1n }]);
    await assertRejected((kv) => kv.transact(run), /unknown option "ifVersion"/);
  }
  const { kv, sent } = recordingClient();
  await kv.transact((t) => ["a", "b"].forEach(t.delete, t));
  assert.equal(sent.length, 1);
});

const MISNAMED: [Methods, object, string][] = [
  ["deleteRange", { prefix: "t/", startKey: "t/3" }, "start"],
  ["deleteRange", { prefix: "t/", end_key: "t/3" }, "end"],
  ["deleteRange", { prefix: "t/", endKey: undefined }, "end"],
  ["txn", { conditions: [{ key: "lock", exists: false }], do: [{ put: "lock", value: 1 }] }, "when"],
  ["txn", { operations: [] }, "do"],
  ["txn", { else: [] }, "otherwise"],
  ["put", { if_version: 0n }, "ifVersion"],
  ["put", { version: 0n }, "ifVersion"],
  ["put", { ifVerison: 0n }, "ifVersion"],
  ["put", { TTL: 1 }, "ttl"],
  ["get", { timeout: 1 }, "timeoutMs"],
  ["range", { keys_only: true }, "keysOnly"],
  ["watch", { key: "a" }, "keys"],
];

for (const [method, options, correct] of MISNAMED) {
  test(`${method} with ${Object.keys(options)} suggests ${correct}`, () =>
    assertRejected((kv) => METHODS[method](kv, untyped(options)), new RegExp(`did you mean "${correct}"`)));
}

const INVALID: [string, Methods, object, RegExp][] = [
  ["a condition on a batch", "batchPut", { ifVersion: 0n }, /unknown option "ifVersion".*ttl, perShard/],
  ["a limit on a range delete", "deleteRange", { prefix: "a", limit: 1 }, /unknown option "limit"/],
  ["a ttl on a transaction", "txn", { do: [{ add: "a" }], ttl: 1 }, /unknown option "ttl"/],
  ["a ttl on a patch", "mergePatch", { ttl: 1 }, /unknown option "ttl"/],
  ["a second ttl", "touch", { ttl: 1 }, /unknown option "ttl"/],
  ["a lease on a batch", "batchPut", { lease: 1n }, /unknown option "lease"/],
  ["a lease on a delete", "delete", { lease: 1n }, /unknown option "lease"/],
  ["a request id on a range delete", "deleteRange", { prefix: "a", requestId: "r" }, /unknown option "requestId"/],
  ["a request id on a function", "transact", { requestId: "r" }, /unknown option "requestId"/],
  ["a deadline on a watch", "watch", { timeoutMs: 1 }, /unknown option "timeoutMs"/],
  ["a prefix on one key", "get", { prefix: "a" }, /Allowed options: consistency, pointer, timeoutMs, signal, headers$/],
  ["an inherited unknown option", "put", Object.create({ if_version: 0n }), /unknown option "if_version"/],
  ["an unknown field of a condition", "txn", { when: [{ key: "a", exists: true, ifVersion: 1n }] }, /when\[0\].*did you mean "version"/],
  ["a misspelled test of a condition", "txn", { when: [{ key: "a", exist: true }] }, /did you mean "exists"/],
  ["a condition on an operation", "txn", { do: [{ put: "a", value: 1, ifVersion: 0n }] }, /do\[0\].*unknown option "ifVersion"/],
  ["a ttl on delete", "txn", { otherwise: [{ get: "a" }, { delete: "a", ttl: 1 }] }, /otherwise\[1\].*unknown option "ttl"/],
  ["a job of raw bytes", "txn", { do: [{ enqueue: "q", raw: bytes }] }, /unknown option "raw"/],
  ["a negative delay", "enqueue", { delay: -0.5 }, /delay is -0.5/],
  ["a finish without a claim", "txn", { do: [{ finish: { id: "1" } }] }, /a claim must be a string/],
  ["a touch without a ttl", "txn", { do: [{ touch: "a" }] }, /ttl is undefined/],
  ["a lease id that is a number", "put", { lease: 1 }, /must be a bigint/],
  ["an unknown comparison", "count", { filter: [{ pointer: "", op: "=", value: 1 }] }, /allowed values are ==/],
  ["a field test with two tests", "scan", { filter: [{ pointer: "", exists: true, op: "==" }] }, /filter\[0\] must have one of/],
  ["an empty delimiter", "listFolder", { delimiter: "" }, /delimiter is empty/],
  ["a value on add", "txn", { do: [{ add: "a", value: 5 }] }, /did you mean "by"/],
  ["a value on delete", "txn", { do: [{ delete: "a", value: 1 }] }, /unknown option "value"/],
  ["a single condition outside a list", "txn", { when: { key: "a", exists: false }, do: [{ put: "a", value: 1 }] }, /when must be a list/],
  ["a single operation outside a list", "txn", { do: { put: "a", value: 1 } }, /do must be a list/],
  ["a truthy exists", "txn", { when: [{ key: "a", exists: 1 }] }, /exists must be true or false/],
  ["a truthy flag", "range", { reverse: "yes" }, /reverse must be true or false/],
  ["headers that would be dropped", "get", { headers: new Headers({ a: "b" }) }, /headers must be a plain object/],
  ["a string as a list of keys", "watch", { keys: "abc" }, /keys must be a list/],
];

for (const [name, method, options, message] of INVALID) {
  test(`${method} rejects ${name}`, () => assertRejected((kv) => METHODS[method](kv, untyped(options)), message));
}

test("the constructors reject values that they would ignore", async () => {
  await assertRejected(() => new Client(untyped({ endpoint: "a:1" })), /did you mean "endpoints"/);
  await assertRejected(() => new Client(untyped({ transport: "grpcweb" })), /transport.*grpc, grpc-web/);
  await assertRejected(() => new Client(untyped({ routing: "false" })), /routing must be true or false/);
  await assertRejected(() => new BrowserClient({ token: "secret", endpoints: "localhost:1", connect: untyped(() => ({})) }), /omit token/);
});

test("batches reject arguments that would be read as something else", async () => {
  await assertRejected((kv) => kv.batchGet("abc"), /keys must be a list/);
  await assertRejected((kv) => kv.batchPut(untyped([["a", 1]])), /entries must be an object or a Map/);
});

const PUT_OPTIONS = { ttl: 60, ifVersion: 3n, requestId: "r" };
const INAPPLICABLE: [Methods[], object][] = [
  [["get", "batchGet", "range", "scan", "watch", "stats"], { ...PUT_OPTIONS, lease: 1n, perShard: true, all: true }],
  [["put", "putText", "putRaw", "delete", "deleteRange", "batchPut", "txn", "transact", "stats"], { consistency: "stale" }],
  [["delete", "deleteRange"], { ttl: 60, perShard: true }],
  [["get", "deleteRange"], { keysOnly: true, reverse: true }],
  [["scan", "watch", "deleteRange"], { pageSize: 1 }],
];

for (const [methods, options] of INAPPLICABLE) {
  for (const method of methods) {
    test(`${method} rejects each of ${Object.keys(options)}`, async () => {
      for (const [name, value] of Object.entries(options)) {
        await assertRejected((kv) => METHODS[method](kv, untyped({ [name]: value })), new RegExp(`unknown option "${name}"`));
      }
    });
  }
}

test("Transaction.put rejects the options of a call, and a condition", async () => {
  const shared = { ttl: 60, timeoutMs: 1_000 };
  await assertRejected((kv) => kv.transact((t) => t.put("a", 1, shared)), /unknown option "timeoutMs"/);
  await assertRejected((kv) => kv.transact((t) => t.put("a", 1, PUT_OPTIONS)), /unknown option "ifVersion"/);
});

test("an undefined option of another method is accepted, because nothing is ignored", async () => {
  const { kv, sent } = recordingClient();
  const shared = { ttl: undefined, ifVersion: 3n };
  await kv.delete("a", shared);
  await kv.txn({ do: [untyped({ add: "a", put: undefined, ttl: undefined })] });
  assert.equal(sent[0]?.["ifVersion"], 3n);
  assert.equal(sent.length, 2);
});

test("deleteRange sends empty and undefined bounds with their documented meaning", async () => {
  const { kv, sent } = recordingClient();
  await kv.deleteRange({ prefix: "a/", start: undefined, end: "" });
  assert.deepEqual([sent[0]?.["prefix"], sent[0]?.["startKey"], sent[0]?.["endKey"]], ["a/", "", ""]);
  await assertRejected((kv) => kv.deleteRange(untyped({ start: "a", end: null })), /end must be a string/);
});

test("watch accepts prefix, alone and with prefixes", async () => {
  for (const [options, prefixes] of [
    [{ prefix: "a/" }, ["a/"]],
    [{ prefix: "a/", prefixes: ["b/"] }, ["a/", "b/"]],
  ]) {
    const { kv, sent } = recordingClient();
    const changes = kv.watch(untyped(options));
    await changes.next();
    await changes.return();
    assert.deepEqual(sent[0]?.["prefixes"], prefixes);
  }
});

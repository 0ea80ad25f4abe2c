// Tests the requests, retries and outcomes of `txn` and `transact`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { TxnResponseSchema, type TxnRequest, type TxnResponse } from "../gen/kvstore/v1/kv_pb.js";
import { KvError, type Condition, type Operation, type Transaction } from "../src/node.js";
import { Router } from "../src/routing.js";
import { fake, refusal, TestClient, TestClock, type Fake } from "./fake.js";

const DONE = create(TxnResponseSchema, { succeeded: true });
const REFUSED = create(TxnResponseSchema, { failedConditions: [0] });

interface Store extends AsyncDisposable {
  readonly server: Fake;
  readonly clock: TestClock;
  readonly client: TestClient;
  readonly sent: TxnRequest[];
  readonly reads: string[];
}

/**
 * A store in which every key but `none` holds 1, with an increasing version. Transactions get `answers`, repeating the
 * last.
 */
async function store(...answers: (TxnResponse | Error)[]): Promise<Store> {
  const sent: TxnRequest[] = [];
  const reads: string[] = [];
  const server = await fake({
    txn(request) {
      sent.push(request);
      const answer = answers[Math.min(sent.length, answers.length) - 1]!;
      if (answer instanceof Error) {
        throw answer;
      }
      return answer;
    },
    get({ key }) {
      if (key === "none") {
        throw refusal(Code.NotFound, "KEY_NOT_FOUND");
      }
      if (key === "broken") {
        throw refusal(Code.DataLoss, "CORRUPTION");
      }
      reads.push(key);
      return { key, version: BigInt(reads.length), content: { case: "value", value: "1" } };
    },
  });
  const clock = new TestClock();
  const client = new TestClient({ endpoints: server.url }, clock);
  return {
    server, clock, client, sent, reads,
    async [Symbol.asyncDispose]() {
      client.close();
      await server[Symbol.asyncDispose]();
    },
  };
}

const raise = async (t: Transaction): Promise<void> => t.put("a", (await t.get("a"))!.json<number>() + 1);

const isKvError = (kind: string, reason: string) => (error: unknown) =>
  error instanceof KvError && error.kind === kind && error.reason === reason;

test("txn sends conditions and both lists", async () => {
  const answer = create(TxnResponseSchema, {
    failedConditions: [1, 4],
    results: [
      { kind: { case: "put", value: { version: 7n } } },
      { kind: { case: "delete", value: { deleted: true } } },
      { kind: { case: "get", value: { item: { key: "c", version: 2n, content: { case: "value", value: "3" } } } } },
      { kind: { case: "get", value: {} } },
      { kind: { case: "add", value: { sum: -3n, version: 8n } } },
    ],
  });
  await using at = await store(answer);
  const bytes = Uint8Array.of(0, 255);
  const done = await at.client.txn({
    when: [
      { key: "a", exists: false },
      { key: "b", version: 0n },
      { key: "c", value: null },
      { key: "d", text: " 1" },
      { key: "e", raw: bytes },
    ],
    do: [{ put: "a", value: "me", ttl: 30 }, { put: "b", raw: bytes }, { add: "c" }, { add: "d", by: -3 }],
    otherwise: [{ delete: "a" }, { get: "b" }],
    requestId: "mine",
  });
  const [request] = at.sent;
  assert.deepEqual(request?.conditions.map(({ key, test }) => [key, test.case, test.value]), [
    ["a", "exists", false],
    ["b", "version", 0n],
    ["c", "value", "null"],
    ["d", "value", " 1"],
    ["e", "raw", bytes],
  ]);
  const sent = request?.operations.map(({ kind }) => {
    const { $typeName: _, ...fields } = kind.value!;
    return fields;
  });
  assert.deepEqual(sent, [
    { key: "a", ttl: 30, keepTtl: false, content: { case: "value", value: '"me"' } },
    { key: "b", keepTtl: false, content: { case: "raw", value: bytes } },
    { key: "c", by: 1n },
    { key: "d", by: -3n },
  ]);
  assert.deepEqual(request?.otherwise.map(({ kind }) => [kind.case, (kind.value as { key: string }).key]), [["delete", "a"], ["get", "b"]]);
  assert.equal(request?.requestId, "mine");

  assert.deepEqual([done.succeeded, done.failedConditions], [false, [1, 4]]);
  assert.deepEqual(done.results.map(({ entry, ...result }) => entry?.json() ?? result), [
    { version: 7n }, { deleted: true }, 3, {}, { version: 8n, sum: -3n },
  ]);
});

test("txn without an answer is repeated as it was", async () => {
  await using at = await store(new ConnectError("reset", Code.Unavailable), refusal(Code.DeadlineExceeded, "OUTCOME_UNKNOWN"), DONE);
  assert.equal((await at.client.txn({ do: [{ add: "a" }] })).succeeded, true);
  await at.client.txn({ do: [{ add: "a" }] });
  assert.match(at.sent[0]?.requestId ?? "", /^[0-9a-f]{32}$/);
  assert.deepEqual([at.sent[1], at.sent[2]], [at.sent[0], at.sent[0]]);
  assert.notEqual(at.sent[3]?.requestId, at.sent[0]?.requestId);
});

test("txn that cannot be sent is refused", async () => {
  await using at = await store(DONE);
  const operations: [unknown, string][] = [
    [{ put: "a" }, "INVALID_REQUEST"],
    [{ put: "a", value: 1, text: "1" }, "INVALID_REQUEST"],
    [{ put: "a", get: "a", value: 1 }, "INVALID_REQUEST"],
    [{}, "INVALID_REQUEST"],
    [{ put: "a", value: NaN }, "INVALID_JSON"],
    [{ put: "a", value: 1, ttl: -0.5 }, "INVALID_TTL"],
    [{ get: "\ud800" }, "INVALID_KEY"],
    [{ add: "a", by: 0.5 }, "INVALID_VALUE"],
    [{ add: "a", by: 2n ** 63n }, "INVALID_VALUE"],
  ];
  for (const [operation, reason] of operations) {
    await assert.rejects(at.client.txn({ do: [operation as Operation] }), isKvError("invalid-argument", reason));
  }
  for (const [condition, reason] of [[{ key: "a" }, "INVALID_REQUEST"], [{ key: "a", version: 1 }, "INVALID_VERSION"]] as const) {
    await assert.rejects(at.client.txn({ when: [condition as unknown as Condition] }), isKvError("invalid-argument", reason));
  }
  assert.equal(at.sent.length, 0);
});

test("txn is routed by any of its keys", async (t) => {
  await using at = await store(DONE);
  const target = t.mock.method(Router.prototype, "target");
  using client = new TestClient({ endpoints: at.server.url }, new TestClock(), (calls) => new Router(calls));
  await client.txn({ when: [{ key: "a", exists: true }], do: [{ delete: "b" }] });
  await client.txn({ do: [{ delete: "b" }], otherwise: [{ get: "c" }] });
  await client.txn({ otherwise: [{ add: "c" }] });
  await client.txn({});
  assert.deepEqual(target.mock.calls.map((call) => call.arguments[0]), ["a", "b", "c", undefined]);
});

test("function runs again when a key has changed", async () => {
  await using at = await store(REFUSED, REFUSED, DONE);
  const version = await at.client.transact(async (t) => {
    const [found, missing] = await Promise.all([t.get("a"), t.get("none")]);
    assert.equal(missing, undefined);
    t.put("a", found!.json<number>() + 1, { ttl: 9 });
    t.delete("b");
    return found?.version;
  });
  assert.equal(version, 3n);
  const versions = at.sent.map(({ conditions }) => Object.fromEntries(conditions.map(({ key, test }) => [key, test.value])));
  assert.deepEqual(versions, [1n, 2n, 3n].map((a) => ({ a, none: 0n })));
  assert.deepEqual(at.sent[0]?.operations.map(({ kind }) => [kind.case, (kind.value as { key: string }).key]), [["put", "a"], ["delete", "b"]]);
  assert.equal(new Set(at.sent.map(({ requestId }) => requestId)).size, 3);
  assert.deepEqual(at.clock.sleeps, [5, 10]);
});

test("function sees its own writes", async () => {
  await using at = await store(DONE);
  await at.client.transact(async (t) => {
    const value = { x: 1 };
    t.put("a", value, { ttl: 9 });
    value.x = 2;
    t.putRaw("b", new Uint8Array());
    t.putText("c", "1");
    t.delete("c");
    const [a, b, c] = await Promise.all(["a", "b", "c"].map((key) => t.get(key)));
    assert.deepEqual([a?.text, a?.version, a?.ttl, b?.raw?.length, b?.text, c], ['{"x":1}', 0n, 9, 0, undefined, undefined]);
    assert.equal(await t.get("d"), await t.get("d"));
  });
  assert.deepEqual(at.reads, ["d"]);
  assert.equal(at.sent[0]?.operations.length, 3);
});

test("function that throws writes nothing", async () => {
  await using at = await store(DONE);
  const poor = new Error("no money");
  const run = async (t: Transaction): Promise<never> => {
    await raise(t);
    throw poor;
  };
  await assert.rejects(at.client.transact(run), poor);
  assert.equal(at.sent.length, 0);
});

test("function that saw half a change may throw", async () => {
  await using at = await store(REFUSED, DONE);
  let runs = 0;
  const run = async (t: Transaction): Promise<never> => {
    await t.get("a");
    await t.get("b");
    t.put("c", 1);
    throw new Error(`run ${++runs}`);
  };
  await assert.rejects(at.client.transact(run), /run 2/);
  assert.deepEqual(at.sent.map(({ operations }) => operations.length), [0, 0]);
});

test("read that failed ends the transaction", async () => {
  await using at = await store(DONE);
  const run = async (t: Transaction): Promise<void> => {
    const found = await t.get("broken").catch(() => undefined);
    t.put("broken", found?.json() ?? 0);
  };
  await assert.rejects(at.client.transact(run), isKvError("corruption", "CORRUPTION"));
  assert.equal(at.sent.length, 0);
});

test("failed transaction does not run again", async () => {
  for (const [answer, kind] of [
    [new ConnectError("reset", Code.Unavailable), "outcome-unknown"],
    [refusal(Code.InvalidArgument, "INVALID_VALUE"), "invalid-argument"],
    [refusal(Code.FailedPrecondition, "FAILED_PRECONDITION"), "other"],
  ] as const) {
    await using at = await store(answer);
    await assert.rejects(at.client.transact(raise), (error: KvError) => error.kind === kind);
    assert.equal(at.reads.length, 1);
  }
});

test("key that always changes ends at the deadline", async () => {
  await using at = await store(REFUSED);
  await assert.rejects(at.client.transact(raise, { timeoutMs: 2000 }), isKvError("version-mismatch", "VERSION_MISMATCH"));
  assert.deepEqual(at.clock.sleeps, [5, 10, 20, 40, 80, 160, 320, 500, 500]);
  const late = at.client.transact(async (t) => {
    await at.clock.sleep(5000);
    return t.get("a");
  });
  await assert.rejects(late, isKvError("deadline-exceeded", ""));
});

test("persistent conflicts name the contended keys", async () => {
  await using at = await store(create(TxnResponseSchema, { failedConditions: [0, 2] }), create(TxnResponseSchema, { failedConditions: [2] }));
  const run = async (t: Transaction): Promise<void> => {
    for (const key of ["warm", "cold", "hot"]) await t.get(key);
  };
  const contention = { kind: "version-mismatch", message: /writers of "hot", "warm" until/, metadata: { key: "hot" } };
  await assert.rejects(at.client.transact(run, { timeoutMs: 2000 }), contention);

  const slow = async (t: Transaction): Promise<void> => {
    await at.clock.sleep(1500);
    await run(t);
  };
  await assert.rejects(at.client.transact(slow, { timeoutMs: 2000 }), { kind: "version-mismatch", metadata: { key: "hot" } });
});

test("adds are summed by pointer, read nothing, and yield to a later write", async () => {
  await using at = await store(DONE);
  await at.client.transact((t) => {
    t.add("a");
    t.add("a", 2n);
    t.add("b", 1, { pointer: "/x", ttl: 9 });
    t.add("b", -1, { pointer: "/y" });
    t.add("c");
    t.delete("c");
  });
  const sent = at.sent[0]?.operations.map(({ kind }) => (kind.case === "add" ? [kind.value.key, kind.value.by, kind.value.pointer, kind.value.ttl] : kind.case));
  assert.deepEqual(sent, ["delete", ["a", 3n, undefined, undefined], ["b", 1n, "/x", 9], ["b", -1n, "/y", undefined]]);
  assert.deepEqual(at.sent[0]?.conditions, []);

  await assert.rejects(at.client.transact((t) => (t.add("a"), t.get("a").catch(() => undefined))), { kind: "invalid-argument", message: /after an add/ });
  await assert.rejects(at.client.transact((t) => (t.put("a", 1), t.add("a"))), { kind: "invalid-argument", message: /after a put/ });
  assert.equal(at.sent.length, 1);
});

test("signal ends the runs", async () => {
  await using at = await store(REFUSED);
  const ending = new AbortController();
  const run = async (t: Transaction): Promise<void> => {
    await raise(t);
    if (at.reads.length === 3) {
      ending.abort();
    }
  };
  await assert.rejects(at.client.transact(run, { signal: ending.signal }), (error: KvError) => error.code === "CANCELLED");
  assert.equal(at.reads.length, 3);
});

test("single read needs no transaction", async () => {
  await using at = await store(DONE);
  assert.equal(await at.client.transact(async (t) => (await t.get("a"))?.json()), 1);
  assert.equal(at.sent.length, 0);
});

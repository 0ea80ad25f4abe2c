// Tests that ordinary mistakes fail instead of losing data, and that similar correct programs work.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { runInNewContext } from "node:vm";

import { unchanged, type DeleteOptions, type KvError, type Transaction } from "../src/node.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const ENDED = { kind: "invalid-argument", reason: "TRANSACTION_ENDED" };

const balances = async () => (await kv.batchGet(["a", "b"])).map((entry) => entry.json());

async function add(t: Transaction, key: string, amount: number) {
  t.put(key, ((await t.get(key))?.json<number>() ?? 0) + amount);
}

const CREDITS: Record<string, (t: Transaction) => Promise<unknown>> = {
  "awaits its read": (t) => add(t, "b", 10),
  "chains then": (t) => t.get("b").then(() => t.put("b", 10)),
  "awaits Promise.all": (t) => Promise.all([t.get("b")]).then(() => t.put("b", 10)),
  async "awaits catch"(t) {
    await t.get("b").catch(() => undefined);
    t.put("b", 10);
  },
  async "sleeps between its read and its write"(t) {
    await t.get("b");
    await sleep(20);
    t.put("b", 10);
  },
  async "reads only buffered keys"(t) {
    for (let n = 0; n < 200; n++) await t.get("a");
    t.put("b", 10);
  },
};

for (const [name, credit] of Object.entries(CREDITS)) {
  test(`a task that ${name} prevents the commit unless it is awaited`, async () => {
    await kv.batchPut({ a: 100, b: 0 });
    let task: Promise<void> | undefined;
    const abandoning = kv.transact(async (t) => {
      await add(t, "a", -10);
      task = assert.rejects(credit(t), ENDED);
    });
    await assert.rejects(abandoning, { kind: "invalid-argument", message: /Promise.all instead of forEach/ });
    await task;
    assert.deepEqual(await balances(), [100, 0]);

    await kv.transact((t) => Promise.all([add(t, "a", -10), credit(t)]));
    assert.deepEqual(await balances(), [90, 10]);
  });
}

test("every call fails after a run that was retried, was committed or threw", async () => {
  const runs: Transaction[] = [];
  await kv.transact(async (t) => {
    await add(t, "a", 1);
    if (runs.push(t) === 1) await kv.put("a", 0);
    else assert.throws(() => runs[0]?.put("b", 1), ENDED);
  });
  const failing = kv.transact((t) => {
    runs.push(t);
    return Promise.all([add(t, "a", 1), Promise.reject(new Error("own error"))]);
  });
  await assert.rejects(failing, /own error/);

  assert.equal(runs.length, 3);
  for (const t of runs) {
    await assert.rejects(t.get("a"), ENDED);
    assert.throws(() => t.put("a", 1), ENDED);
    assert.throws(() => t.putText("a", "1"), ENDED);
    assert.throws(() => t.putRaw("a", Uint8Array.of(1)), ENDED);
    assert.throws(() => t.delete("a"), ENDED);
  }
});

test("unused prefetches, and a task that finishes in time, are harmless", async () => {
  await kv.batchPut({ a: 100, b: 0 });
  await kv.transact(async (t) => {
    await t.get("b");
    void t.get("x");
    t.get("y").catch(() => undefined);
    void add(t, "b", 10);
  });
  assert.deepEqual(await balances(), [100, 10]);
});

test("a generator is rejected as the function, but not as its result", async () => {
  async function* deferred(t: Transaction) {
    yield t.put("a", 1);
  }
  await assert.rejects(kv.transact(deferred), /body did not run/);
  await assert.rejects(kv.transact(async (t) => deferred(t)), /body did not run/);

  function* single(value: unknown) {
    yield value;
  }
  assert.deepEqual([...(await kv.transact(async (t) => single(await t.get("none"))))], [undefined]);
});

class Money {
  #cents = 5;
  get cents() {
    return this.#cents;
  }
}

test("every call rejects an object whose content would be lost", async () => {
  const buffer = new ArrayBuffer(1);
  const lossy = [
    [buffer, new SharedArrayBuffer(1), new DataView(buffer), new Blob(["a"]), Float64Array.of(NaN)],
    [new Error("a"), Object.assign(new Error("a"), { code: 1 }), /a/, new WeakMap(), new WeakRef(buffer)],
    [new URLSearchParams("a=1"), new Headers({ a: "1" }), [1].values(), Object(NaN), Object(Symbol())],
    [new Money(), new (class extends Money {})(), runInNewContext("new Map([[1, 2]])"), runInNewContext("new Date(NaN)")],
  ];

  for (const content of lossy.flat()) {
    const value = { nested: [content] };
    for (const call of [
      () => kv.put("lossy", value),
      () => kv.batchPut({ lossy: value }),
      () => kv.mergePatch("lossy", value),
      () => kv.jsonPatch("lossy", [{ op: "add", path: "", value }]),
      () => kv.txn({ when: [{ key: "lossy", value }] }),
      () => kv.transact((t) => t.put("lossy", value)),
      () => kv.queryCount({ filter: [{ pointer: "", op: "contains", value }] }),
      () => kv.tryLock("lossy", { value }),
    ]) {
      await assert.rejects(call, { reason: "INVALID_JSON", message: /nested\[0\]/ });
    }
  }
});

test("objects that lose nothing are stored", async () => {
  const value = [
    [{}, Object.create(null), new (class Empty {})(), runInNewContext("({})"), Object(1), Object(""), Object(false)],
    [new Uint8Array(), Uint8Array.of(1), Buffer.from("a"), new Date(0), Object.assign(new Money(), { toJSON: () => 5 })],
  ];
  await kv.put("lossless", value);
  assert.equal((await kv.get("lossless"))?.text, JSON.stringify(value));
});

test("every conditional write accepts the current entry, and rejects a missing or old one", async () => {
  const writes: ((options: DeleteOptions) => Promise<unknown>)[] = [
    (options) => kv.put("c", 1, options),
    (options) => kv.putText("c", "1", options),
    (options) => kv.putRaw("c", Uint8Array.of(1), options),
    (options) => kv.mergePatch("c", {}, options),
    (options) => kv.jsonPatch("c", [], options),
    (options) => kv.touch("c", 60, options),
    (options) => kv.delete("c", options),
  ];

  await kv.put("c", 0, { ifUnchanged: undefined });
  const old = await kv.get("c");
  for (const write of writes) {
    await kv.put("c", { n: 1 });
    await assert.rejects(write({ ifUnchanged: undefined }), { kind: "version-mismatch" });
    await assert.rejects(write({ ifUnchanged: old }), { kind: "version-mismatch" });
    for (const ifVersion of [undefined, null]) {
      await assert.rejects(write({ ifVersion } as never), { kind: "invalid-argument", message: /ifUnchanged/ });
    }
    await write({ ifUnchanged: await kv.get("c", { pointer: "/n" }) });
  }

  await kv.put("c", 1);
  const when = [unchanged("c", await kv.get("c")), unchanged("c", old), unchanged("c", undefined), unchanged("none", undefined)];
  assert.deepEqual((await kv.txn({ when })).failedConditions, [1, 2]);
});

test("an undefined version is rejected in conditions, and where it is not an option", async () => {
  const missing = { kind: "invalid-argument", message: /ifUnchanged/ };
  await assert.rejects(kv.txn({ when: [{ key: "c", version: undefined as never }], do: [{ delete: "c" }] }), missing);
  await assert.rejects(kv.batchPut({ c: 1 }, { ifVersion: undefined } as never), { reason: "INVALID_OPTION" });
});

test("ifUnchanged is rejected where it would not protect the write", async () => {
  await kv.put("d", 1);
  const entry = await kv.get("d");
  const missing = { ifUnchanged: undefined, timeoutMs: 5_000 };

  for (const call of [
    () => kv.put("other", 1, { ifUnchanged: entry }),
    () => kv.put("d", 1, { ifUnchanged: Promise.resolve(entry) as never }),
    () => kv.put("d", 1, { ifUnchanged: null as never }),
    () => kv.put("d", 1, { ...missing, ifVersion: 1n }),
    () => kv.batchPut({ d: 1 }, missing),
    () => kv.deleteRange({ prefix: "d", ...missing }),
    () => kv.txn({ do: [{ delete: "d", ifUnchanged: undefined } as never] }),
    () => kv.transact((t) => t.put("d", 1, missing as never)),
  ]) {
    await assert.rejects(call, (error: KvError) => error.reason === "INVALID_OPTION" && error.message.includes("ifUnchanged"));
  }
});

// What an application stores is what it reads back. KVSTORE_TEST_SEED repeats a run of the property tests.

import assert from "node:assert/strict";
import { randomInt, randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";

import * as v from "valibot";
import { z } from "zod";

import { ExactNumber, type KvError, typed } from "../src/node.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const ID = "248480010225057793";
const STRICT = { strict: true };

const Base = z.object({
  id: z.coerce.bigint(),
  token: z.string().default(randomUUID),
  nickname: z.string().nullable().optional(),
});
const Account = Base.extend({
  ratio: z.number().default(1),
  joined: z.coerce.date().optional(),
  limits: z.array(z.object({ size: z.string().transform(Number), on: z.boolean().default(true) })).default([]),
  parent: Base.optional(),
  extra: z.unknown().optional(),
});
const Renamed = z.object({ user_id: z.coerce.bigint() }).transform((user) => ({ userId: user.user_id }));

/** Returns a function that picks an element, with a linear congruential generator. */
function picker(seed: number) {
  let state = BigInt(seed);
  const next = () => {
    state = BigInt.asUintN(64, state * 6364136223846793005n + 1442695040888963407n);
    return state;
  };
  return { next, pick: <T>(...items: T[]): T => items[Number(next() >> 33n) % items.length] as T };
}

const seed = Number(process.env["KVSTORE_TEST_SEED"] ?? randomInt(2 ** 32));
console.log(`KVSTORE_TEST_SEED=${seed}`);

test("random values read back equal, or their write is rejected", async () => {
  const { next, pick } = picker(seed);
  const integer = () => pick(0n, -5n, BigInt(ID), 248480010225057800n, 10n ** 21n, next(), -next() * next());
  const base = () => ({ id: integer(), token: pick(undefined, "t"), nickname: pick(undefined, null, '"1e400\\') });

  const accounts = typed(kv, Account);
  for (let round = 0; round < 200; round++) {
    const loss = pick({}, {}, {}, {}, { isAdmin: true }, { extra: new Date(0) }, { parent: { ...base(), ratio: 2 } });
    const value = {
      ...base(),
      ratio: pick(undefined, 0.1, 1e300, 5e-324, Number(next()) / 2 ** 64),
      joined: pick(undefined, new Date(Number(next() >> 24n))),
      limits: pick(undefined, [{ size: "12" }, { size: "3", on: false }]),
      parent: pick(undefined, base()),
      extra: pick<unknown>(undefined, null, { ids: [BigInt(ID)] }),
      ...loss,
    };
    if (Object.keys(loss).length > 0) {
      await assert.rejects(accounts.put("random", value), { reason: "TYPE_MISMATCH", kind: "invalid-argument" });
      continue;
    }

    await accounts.put("random", value);
    const read = (await accounts.get("random"))?.value;
    const filled = { ...value, token: value.token ?? read?.token };
    const expected = Account.parse({ ...filled, parent: value.parent && { ...value.parent, token: value.parent.token ?? read?.parent?.token } });
    const text = (part: unknown) => JSON.stringify(part, (_, it) => (typeof it === "bigint" ? `${it}n` : it));
    assert.equal(text(read), text(expected));
    assert.deepEqual((await accounts.get("random"))?.value, read);
    assert.equal(await kv.count({ prefix: "random", filter: [{ pointer: "/token", op: "==", value: read?.token }] }), 1);

    const id = integer();
    await typed(kv, Renamed).put("renamed", { user_id: id });
    assert.deepEqual((await typed(kv, Renamed).get("renamed"))?.value, { userId: id });
  }
});

test("an update of a random document keeps every other member and number, or fails", async () => {
  const { next, pick } = picker(seed);
  const long = () => new ExactNumber(`0.${next()}${next()}1`);
  const several = <T>(make: () => T): T[] => Array.from({ length: pick(0, 1, 2, 4) }, make);
  const any = (): unknown => pick<() => unknown>(long, () => next() * next() * 10n + 1n, () => null, () => '1e400 "é', () => [any()], unknown)();
  const unknown = () => Object.fromEntries(Array.from({ length: pick(0, 1, 2) }, () => [pick("größe", "東京", "a/b", "__proto__", "toString"), any()]));
  const line = () => ({ ...unknown(), sku: String(next()), price: pick<unknown>(9.5, long()), at: "2026-03-01T10:00:00.123456+02:00" });

  const Line = z.object({ sku: z.string(), price: z.number(), at: z.coerce.date() });
  const orders = typed(kv, z.object({ id: z.coerce.bigint(), total: z.number(), customer: z.object({ name: z.string() }), lines: z.array(Line) }));
  type Order = { total: unknown; customer: { name: string }; lines: { sku: string; price: unknown; at: unknown }[] };
  const editLine = (order: Order) => order.lines.slice(0, 1).forEach((first) => (first.sku = "edited"));
  const changes: ((order: Order) => unknown)[] = [
    (order) => (order.total = 7),
    (order) => (order.customer.name = "Grace"),
    (order) => order.lines.reverse(),
    (order) => order.lines.splice(1, 1),
    (order) => order.lines.splice(1, 0, { sku: "new", price: 1, at: new Date(0).toISOString() }),
    editLine,
  ];

  let failures = 0;
  for (let round = 0; round < 200; round++) {
    const document = { ...unknown(), id: BigInt(ID), total: long(), customer: { name: "Ada", ...unknown() }, lines: several(line) };
    const change = pick(...changes);
    await kv.put("order", document);

    const update = async (entry: Awaited<ReturnType<typeof orders.get>>, put: (value: NonNullable<typeof entry>["value"]) => unknown) => {
      change(entry!.value);
      await put(entry!.value);
    };
    const updates = [
      () => orders.get("order").then((entry) => update(entry, (value) => orders.put("order", value, { ifUnchanged: entry }))),
      () => orders.get("order").then((entry) => update(entry, (value) => kv.put("order", value, { ifUnchanged: entry }))),
      () => kv.transact(async (t) => update(await orders.in(t).get("order"), (value) => orders.in(t).put("order", value))),
    ];
    try {
      await pick(...updates)();
      change(document);
    } catch (error) {
      assert.ok(change === editLine, String(error));
      assert.deepEqual((error as KvError).metadata, { key: "order", pointer: "/lines/0" });
      failures++;
    }

    // An edited line has no identity, so it is stored as the application has written it.
    for (const edited of document.lines.filter(({ sku }) => sku === "edited")) {
      edited.at = new Date(edited.at).toISOString();
    }
    assert.deepEqual((await kv.get("order"))?.json(), document);
  }
  assert.ok(failures < 70, `${failures} updates failed`);
});

test("an untyped read keeps every number through any write", async () => {
  const numbers = `[1234567890123456789,-${ID},0.1234567890123456789,1e400,1e-400,0.30000000000000004,100000000000000000000,"1e400"]`;
  await kv.putText("number", numbers);
  const read = (await kv.get("number"))?.json<unknown[]>() ?? [];
  const exact = ["0.1234567890123456789", "1e400", "1e-400"].map((text) => new ExactNumber(text));
  assert.deepEqual(read, [1234567890123456789n, -BigInt(ID), ...exact, 0.1 + 0.2, 1e20, "1e400"]);
  assert.deepEqual([Number(read[2]), `${read[2]}`, JSON.stringify(read[2])], [0.12345678901234568, "0.1234567890123456789", "0.1234567890123456789"]);
  assert.throws(() => structuredClone(read));

  for (const write of [
    () => kv.put("copy", read),
    () => kv.batchPut({ copy: read }),
    () => kv.transact((t) => t.put("copy", read)),
    () => kv.mergePatch("copy", read, { create: true }),
    () => typed(kv, z.unknown()).put("copy", read),
  ]) {
    await kv.delete("copy");
    await write();
    assert.equal((await kv.get("copy"))?.text, numbers);
  }
});

test("a typed read rounds only decimals, and an update changes no number", async () => {
  const stored = `{"id":${ID},"name":"a","big":1000000000000000000,"rate":0.1234567890123456789,"price":19.99}`;
  for (const schema of [z.looseObject({ name: z.string() }), v.looseObject({ name: v.string() }), v.object({ name: v.string() })]) {
    const users = typed<{ name: string }, { name: string }>(kv, schema);
    await kv.putText("number", stored);
    const entry = await users.get("number");
    await users.put("number", { ...entry?.value, name: "b" }, { ifUnchanged: entry });
    assert.equal((await kv.get("number"))?.text, stored.replace('"a"', '"b"'));
  }

  const read = async (shape: z.ZodRawShape) => (await typed(kv, z.object(shape)).get("number"))?.value;
  await assert.rejects(read({ id: z.number() }), { metadata: { key: "number", pointer: "/id" }, message: /2\^53/ });
  await assert.rejects(read({ id: z.coerce.number() }), /more digits/);
  await assert.rejects(read({ price: z.int() }), { metadata: { key: "number", pointer: "/price" } });
  assert.deepEqual(await read({ big: z.number(), rate: z.number() }), { big: 1e18, rate: 0.12345678901234568 });
  assert.deepEqual(await read({ rate: z.instanceof(ExactNumber).transform(String) }), { rate: "0.1234567890123456789" });
});

test("only a strict read rejects unknown members and rounded decimals", async () => {
  const Rated = z.object({ rate: z.number() });
  for (const [text, pointer] of [['{"rate":1,"isAdmin":true}', "/isAdmin"], ['{"rate":0.10000000000000001}', "/rate"]] as const) {
    await kv.putText("hidden", text);
    assert.ok(await typed(kv, Rated).get("hidden"));
    await assert.rejects(typed(kv, Rated, STRICT).get("hidden"), { metadata: { key: "hidden", pointer } });
  }

  await kv.put("hidden", { user_id: 1 });
  assert.deepEqual((await typed(kv, Renamed, STRICT).get("hidden"))?.value, { userId: 1n });
});

test("a projection needs a partial schema", async () => {
  await kv.put("projected", { on: true, percent: 5 });
  const read = async (schema: Parameters<typeof typed>[1]) =>
    (await typed(kv, schema).queryPage({ prefix: "projected", fields: ["/on"] })).entries[0]?.value;

  await assert.rejects(read(z.object({ percent: z.number().default(100) })), /projection/);
  await assert.rejects(read(v.object({ percent: v.optional(v.number(), 100) })), /projection/);
  assert.equal(await read(z.object({ "/on": z.boolean() }).transform((part) => part["/on"])), true);
  assert.deepEqual(await read(z.record(z.string(), z.boolean())), { "/on": true });
});

test("a typed cache survives an invalid value", { timeout: 30_000 }, async (t) => {
  const events = new EventEmitter();
  const warnings = t.mock.method(console, "warn", () => events.emit("warning"));
  const flags = typed(kv, z.object({ on: z.boolean() }));
  await flags.batchPut({ "flag/a": { on: true }, "flag/b": { on: true } });

  using plain = await flags.cache("flag/", { onChange: () => events.emit("plain") });
  using lenient = await flags.cache("flag/", { onChange: () => events.emit("lenient"), onInvalid: (error) => events.emit("invalid", error) });

  const [[error]] = await Promise.all([once(events, "invalid"), once(events, "warning"), kv.put("flag/a", { on: "false" })]);
  assert.deepEqual((error as KvError).metadata, { key: "flag/a", pointer: "/on" });
  assert.deepEqual(lenient.entries().map((entry) => entry.value.on), [true, true]);
  assert.deepEqual([plain.get("flag/a")?.value.on, warnings.mock.callCount()], [true, 1]);

  await Promise.all([once(events, "lenient"), once(events, "plain"), flags.put("flag/a", { on: false })]);
  assert.deepEqual([plain.get("flag/a")?.value.on, lenient.get("flag/a")?.value.on], [false, false]);
});

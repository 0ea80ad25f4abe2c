// What an application stores is what it reads back. KVSTORE_TEST_SEED repeats a run of the property test.

import assert from "node:assert/strict";
import { randomInt, randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";

import * as v from "valibot";
import { z } from "zod";

import { type KvError, typed } from "../src/node.js";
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

test("random values read back equal, or their write is rejected", async () => {
  const seed = Number(process.env["KVSTORE_TEST_SEED"] ?? randomInt(2 ** 32));
  console.log(`KVSTORE_TEST_SEED=${seed}`);
  const { next, pick } = picker(seed);
  const integer = () => pick(0n, -5n, BigInt(ID), 248480010225057800n, 10n ** 21n, next(), -next() * next());
  const base = () => ({ id: integer(), token: pick(undefined, "t"), nickname: pick(undefined, null, '"1e400\\') });

  const accounts = typed(kv, Account, STRICT);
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

test("an update changes no number", async () => {
  const stored = `{"id":${ID},"name":"a","big":1000000000000000000}`;
  for (const schema of [z.looseObject({ name: z.string() }), v.looseObject({ name: v.string() })]) {
    const users = typed<{ name: string }, { name: string }>(kv, schema);
    await kv.putText("number", stored);
    await users.put("number", { ...(await users.get("number"))?.value, name: "b" });
    assert.match((await kv.get("number"))?.text ?? "", new RegExp(`"id":${ID},.*"big":1000000000000000000`));
  }

  await assert.rejects(typed(kv, z.object({ id: z.number() })).get("number"), { metadata: { key: "number", pointer: "/id" }, message: /2\^53/ });
  await assert.rejects(typed(kv, z.object({ id: z.coerce.number() })).get("number"), /more digits/);
  assert.deepEqual((await typed(kv, z.object({ big: z.number() })).get("number"))?.value, { big: 1e18 });

  for (const [text, isRead] of [["0.10000000000000001", true], ["0.1234567890123456789", false], ["1e400", false], ["1e-400", false]] as const) {
    await kv.putText("number", text);
    await assert.rejects(typed(kv, z.unknown(), STRICT).get("number"), /more digits/);
    assert.equal(await typed(kv, z.unknown()).get("number").then(Boolean, () => false), isRead, text);
  }
});

test("a strict read rejects hidden members and generated defaults", async () => {
  for (const [value, pointer] of [[{ id: 1, token: "t", isAdmin: true }, "/isAdmin"], [{ id: 1 }, "/token"]] as const) {
    await typed(kv, Base).put("hidden", value as { id: number });
    await assert.rejects(typed(kv, Base, STRICT).get("hidden"), { metadata: { key: "hidden", pointer } });
  }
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
  const warnings = t.mock.method(console, "warn", () => undefined);
  const flags = typed(kv, z.object({ on: z.boolean() }), STRICT);
  await flags.batchPut({ "flag/a": { on: true }, "flag/b": { on: true } });

  const events = new EventEmitter();
  using plain = await flags.cache("flag/", { onChange: () => events.emit("plain") });
  using lenient = await flags.cache("flag/", { onChange: () => events.emit("lenient"), onInvalid: (error) => events.emit("invalid", error) });

  const [[error]] = await Promise.all([once(events, "invalid"), once(events, "plain"), kv.put("flag/a", { on: "false" })]);
  assert.deepEqual((error as KvError).metadata, { key: "flag/a", pointer: "/on" });
  assert.deepEqual(lenient.entries().map((entry) => entry.value.on), [true, true]);
  assert.throws(() => plain.get("flag/a"), { reason: "TYPE_MISMATCH" });
  assert.deepEqual([plain.get("flag/b")?.value.on, warnings.mock.callCount()], [true, 1]);

  await Promise.all([once(events, "lenient"), once(events, "plain"), flags.put("flag/a", { on: false })]);
  assert.deepEqual([plain.get("flag/a")?.value.on, lenient.get("flag/a")?.value.on], [false, false]);
});

// Tests the writes and updates of schemas with unknown members, defaults and transforms.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import * as v from "valibot";
import { z } from "zod";

import { type StandardSchema, typed, type TypedEntry, unchanged } from "../src/node.js";
import { testServer } from "./server.js";

const kv = testServer.client;
const User = z.object({ name: z.string(), nickname: z.string().optional() });
const users = typed(kv, User);
const ADA = { name: "Ada", email: "ada@example.com" };
const GRACE = { ...ADA, name: "Grace" };

const stored = async () => (await kv.get("k"))?.json();
const rejectedAt = (pointer: string) => ({ kind: "invalid-argument", metadata: { key: "k", pointer } });

/** Stores a document, updates it through a schema, and returns the stored result. */
async function updated<Input, Output>(schema: StandardSchema<Input, Output>, document: unknown, change: (read: TypedEntry<Output>) => NoInfer<Input>) {
  const view = typed(kv, schema);
  await kv.put("k", document);
  const entry = await view.get("k");
  await view.put("k", change(entry!), { ifUnchanged: entry });
  return stored();
}

async function written<Input>(schema: StandardSchema<Input, unknown>, value: unknown) {
  await typed(kv, schema).put("k", value as Input);
  return stored();
}

test("an update keeps unknown members after every kind of read", async () => {
  const reads = [
    () => users.get("k"),
    () => kv.get("k"),
    async () => (await users.batchGet(["k"]))[0],
    async () => (await Array.fromAsync(users.range({ prefix: "k" })))[0],
    async () => (await users.queryPage({ prefix: "k" })).entries[0],
    async () => {
      for await (const change of users.watch({ keys: ["k"], state: true })) if (change.kind === "put") return change.entry;
      return undefined;
    },
    async () => {
      using cache = await users.cache("k");
      return cache.get("k");
    },
  ];

  for (const read of reads) {
    await kv.put("k", { ...ADA, nickname: "A" });
    await users.put("k", { name: "Grace" }, { ifUnchanged: await read() });
    assert.deepEqual(await stored(), GRACE);
  }
});

test("a put after an unchanged condition is an update", async () => {
  await kv.put("k", ADA);
  const put = { put: "k", value: { name: "Grace" } };
  await kv.txn({ when: [unchanged("k", await users.get("k")), { key: "k", exists: true }], do: [put] });
  assert.deepEqual(await stored(), GRACE);

  await kv.txn({ do: [put] });
  assert.deepEqual(await stored(), put.value);
});

test("an untyped put merges through the schema of the read", async () => {
  for (const view of [users, typed(kv, User.refine(() => setImmediate(true)))]) {
    await kv.put("k", ADA);
    await kv.transact(async (t) => {
      await view.in(t).get("k");
      await view.in(t).put("k", { name: "Edsger" });
      await view.in(t).put("k", { name: "Grace" });
    });
    assert.deepEqual(await stored(), GRACE);

    const entry = await kv.get("k");
    await view.decode(entry!);
    await assert.rejects(kv.put("k", 5, { ifUnchanged: entry }), rejectedAt(""));
    await kv.put("k", { name: "Ada", age: 36 }, { ifUnchanged: entry });
    assert.deepEqual(await stored(), { ...ADA, age: 36 });
  }

  await kv.transact(async (t) => t.put("k", { ...(await users.in(t).get("k"))?.value, name: "Grace" }));
  assert.deepEqual(await stored(), { ...GRACE, age: 36 });
});

test("a deliberate replacement, or one after a partial read, merges nothing", async () => {
  const replacements = [
    async () => users.put("k", { name: "B" }, { ifVersion: (await users.get("k"))!.version }),
    async () => kv.putText("k", '{"name":"B"}', { ifUnchanged: await users.get("k") }),
    async () => users.put("k", { name: "B" }, { ifUnchanged: await users.get("k", { pointer: "/friend" }) }),
    () => kv.transact(async (t) => (await users.in(t).get("k"), t.delete("k"), users.in(t).put("k", { name: "B" }))),
  ];
  for (const replace of replacements) {
    await kv.put("k", { ...ADA, friend: GRACE });
    await replace();
    assert.deepEqual(await stored(), { name: "B" });
  }
});

test("an update sees changes in place, also in parts that the schema passes through", async () => {
  const Tagged = User.extend({ meta: z.custom<{ a?: number; b: number }>() });
  const result = await updated(Tagged, { ...ADA, meta: { a: 1, b: 2 } }, ({ value }) => {
    delete value.meta.a;
    value.meta.b++;
    return value;
  });
  assert.deepEqual(result, { ...ADA, meta: { b: 3 } });
});

test("an update fails if a kept member would change the value", async () => {
  const Shape = z.discriminatedUnion("kind", [z.object({ kind: z.literal("dot") }), z.object({ kind: z.literal("disc"), radius: z.number().optional() })]);
  await assert.rejects(updated(Shape, { kind: "dot", radius: 1 }, () => ({ kind: "disc" as const })), rejectedAt("/radius"));
});

test("array elements keep their unknown members, unless they have changed", async () => {
  const twins = [{ name: "A", n: 1 }, { name: "A", n: 2 }];
  assert.deepEqual(await updated(z.array(User), twins, ({ value }) => [{ name: "B" }, ...value]), [{ name: "B" }, ...twins]);
  await assert.rejects(updated(z.array(User), twins, () => [{ name: "A" }, { name: "B" }]), rejectedAt("/1"));

  const sorted = z.array(User).transform((list) => list.toSorted((a, b) => a.name.localeCompare(b.name)));
  assert.deepEqual(await updated(sorted, [GRACE, ADA], ({ value }) => value.slice(0, 1)), [ADA]);

  const many = Array.from({ length: 20_000 }, (_, n) => ({ name: String(n), n }));
  assert.deepEqual(await updated(z.array(User), many, ({ value }) => value.reverse()), many.toReversed());
});

test("updates keep unknown members through transforms and codecs", async () => {
  const Renamed = z.object({ user_info: User }).transform(({ user_info }) => ({ info: user_info }));
  const nested = { user_info: ADA, extra: 1 };
  assert.deepEqual(await updated(Renamed, nested, () => ({ user_info: { name: "Grace" } })), { user_info: GRACE, extra: 1 });

  const Instance = User.transform(({ name }) => new Map([["name", name]]));
  assert.deepEqual(await updated(Instance, ADA, () => ({ name: "Grace" })), GRACE);

  const Migrated = z.preprocess(({ login, ...rest }: { login?: string; name?: string }) => ({ ...rest, name: login ?? rest.name }), User);
  assert.deepEqual(await updated(Migrated, { login: "Ada", email: ADA.email }, () => ({ name: "Grace" })), GRACE);

  const Cents = z.codec(z.int(), z.number(), { decode: (cents) => cents / 100, encode: (amount) => amount * 100 });
  const Prices = z.object({ price: Cents, tiers: z.array(z.object({ price: Cents })) });
  const prices = { price: 500, tiers: [{ price: 300, label: "bulk" }] };
  assert.deepEqual(await updated(Prices, prices, ({ value }) => Prices.encode({ ...value, price: 0.05 })), { ...prices, price: 5 });
});

test("an update may repeat stored members that the schema drops, but not add any", async () => {
  assert.deepEqual(await updated(User, ADA, (entry) => ({ ...entry.json<typeof ADA>(), name: "Grace" })), GRACE);
  await assert.rejects(updated(User, ADA, () => ({ ...ADA, email: "other" })), rejectedAt("/email"));
});

test("a write rejects members that the schema would drop, but not those that it transforms", async () => {
  const Renamed = z.object({ user: User, meta: z.unknown().optional() }).transform(({ user, meta }) => ({ person: user, data: meta }));
  const Either = z.union([z.object({ name: z.string(), email: z.number() }), User]);
  for (const schema of [User, v.object({ name: v.string() }), Either, User.transform(({ name }) => new Set([name]))]) {
    await assert.rejects(written<unknown>(schema, ADA), rejectedAt("/email"));
  }

  await assert.rejects(written(Renamed, { user: ADA }), rejectedAt("/user/email"));
  assert.deepEqual(await written(Renamed, { user: { name: "Ada" }, meta: ADA }), { user: { name: "Ada" }, meta: ADA });
});

test("a write stores defaults, but neither computed members nor defaults that would not read back", async () => {
  const Settings = z
    .object({ theme: z.string().default("dark"), size: z.string().transform(Number).default(5), tags: z.set(z.string()).default(new Set()) })
    .transform((settings) => ({ ...settings, label: settings.theme.toUpperCase(), nonce: Math.random() }));
  assert.deepEqual(await written(Settings, {}), { theme: "dark" });
  assert.equal((await typed(kv, Settings).get("k"))?.value.size, 5);

  const Flag = z.object({ on: z.boolean().default(true) });
  assert.deepEqual(await updated(z.array(Flag), [{ n: 1 }], ({ value }) => [...value, {}]), [{ n: 1, on: true }, { on: true }]);
});

test("a read fails instead of generating a missing default, until a write has stored it", async () => {
  for (const id of [z.string().default(randomUUID), z.number().default(Date.now)]) {
    const view = typed(kv, User.extend({ id }));
    await kv.put("k", ADA);
    await assert.rejects(view.get("k"), { reason: "TYPE_MISMATCH", metadata: { key: "k", pointer: "/id" } });

    const entry = await kv.get("k");
    await view.put("k", entry!.json(), { ifUnchanged: entry });
    assert.deepEqual(await stored(), { ...ADA, id: (await view.get("k"))?.value.id });
  }

  const Renamed = z.object({ user_id: z.string().default(randomUUID) }).transform((user) => ({ userId: user.user_id }));
  await assert.rejects(written(Renamed, {}), rejectedAt("/user_id"));
});

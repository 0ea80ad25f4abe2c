// Tests lease handles, locks and elections: faults on a scripted server, and contention on a running one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Code } from "@connectrpc/connect";

import { EventKind } from "../gen/kvstore/v1/kv_pb.js";
import { SYSTEM_CLOCK } from "../src/calls.js";
import { Client, type Lease, type Lock } from "../src/node.js";
import { fake, hang, refusal, TestClient, type Handlers } from "./fake.js";
import { testServer } from "./server.js";

const HELD = refusal(Code.Aborted, "VERSION_MISMATCH");
const open = (...endpoints: string[]): TestClient => new TestClient({ endpoints }, { ...SYSTEM_CLOCK, random: () => 0 });
const loss = async ({ signal }: Lease): Promise<unknown> => signal.aborted || once(signal, "abort");
const heldBy = (lease: bigint) => [{ kind: EventKind.PUT, item: { key: "a", version: 5n, lease } }];

/** Starts a server that grants leases 1, 2 and so on, and records revocations. */
async function leaseServer(handlers: Handlers) {
  let id = 0n;
  const revoked: bigint[] = [];
  const defaults: Handlers = {
    getRing: () => ({}),
    grantLease: () => ({ id: ++id }),
    renewLeases: () => ({}),
    revokeLease: (request) => ({ revoked: revoked.push(request.id) > 0 }),
  };
  return Object.assign(await fake({ ...defaults, ...handlers }, "grpc", false), { revoked });
}

/** A watch that reports the key with the given lease, or no key, and then stays silent. */
function state(lease?: bigint): NonNullable<Handlers["watch"]> {
  return async function* (request, context) {
    yield { events: lease === undefined ? [] : heldBy(lease), token: "t" };
    await hang(request, context);
  };
}

/** A GetRing handler that sends this lock TTL header. */
function advertising(header: string): NonNullable<Handlers["getRing"]> {
  return (_request, { responseHeader }) => {
    responseHeader.set("kvstore-lock-ttl", header);
    return {};
  };
}

describe("on a scripted server", { timeout: 60_000 }, () => {
  test("a lease survives a frozen node, and is lost when its client closes", async () => {
    await using frozen = await leaseServer({ renewLeases: hang });
    await using healthy = await leaseServer({});
    using kv = open(frozen.url, healthy.url);
    const lease = await kv.lease(3);
    await setTimeout(3_100);
    assert.equal(lease.lost, false);
    await Promise.all([loss(lease), kv.close()]);
  });

  test("a lease is lost without renewals", async () => {
    await using node = await leaseServer({ renewLeases: hang });
    using kv = open(node.url);
    const start = performance.now();
    const lease = await kv.lease(1);
    await loss(lease);
    assert.ok(performance.now() - start >= 1_000);
    assert.equal(lease.signal.reason.kind, "lease-not-found");
  });

  test("the deadline counts from sending", async (t) => {
    let now = 0;
    await using node = await leaseServer({ grantLease: () => ((now += 200_000), { id: 1n }), renewLeases: () => ((now += 50_000), {}) });
    using kv = new TestClient({ endpoints: node.url }, { ...SYSTEM_CLOCK, now: () => now });
    const lease = await kv.lease(600);
    while (lease.timeLeftMs <= 400_000) await setTimeout(10, undefined, { signal: t.signal });
    assert.equal(lease.timeLeftMs, 550_000);
    now = 800_000;
    assert.ok(lease.lost);
  });

  test("an unknown outcome revokes the lease", async () => {
    await using node = await leaseServer({ put: () => Promise.reject(refusal(Code.DeadlineExceeded, "OUTCOME_UNKNOWN")) });
    using kv = open(node.url);
    await assert.rejects(kv.tryLock("a"), { kind: "outcome-unknown" });
    assert.deepEqual(node.revoked, [1n]);
  });

  test("a cancelled acquisition revokes the lease", async () => {
    const cancel = new AbortController();
    await using node = await leaseServer({ put: (request, context) => (cancel.abort(), hang(request, context)) });
    using kv = open(node.url);
    await assert.rejects(kv.lock("a", { signal: cancel.signal }), { code: "CANCELLED" });
    assert.deepEqual(node.revoked, [1n]);
  });

  test("a waiter times out without polling", async () => {
    let puts = 0;
    await using node = await leaseServer({ put: () => (puts++, Promise.reject(HELD)), watch: state(77n) });
    using kv = open(node.url);
    await assert.rejects(kv.lock("a", { timeoutMs: 500 }), { kind: "deadline-exceeded" });
    assert.ok(puts <= 1 && node.revoked.length >= puts);
  });

  for (const [race, error, watch, expected] of [
    ["a release before its watch", HELD, state(), [9n, 1n]],
    ["a delayed attempt that was applied", HELD, state(1n), [5n, 1n]],
    ["the end of its lease", refusal(Code.NotFound, "LEASE_NOT_FOUND"), state(), [9n, 2n]],
  ] as const) {
    test(`a waiter handles ${race}`, async () => {
      const ids = new Set();
      await using node = await leaseServer({ put: ({ requestId }) => (ids.add(requestId).size === 1 ? Promise.reject(error) : { version: 9n }), watch });
      using kv = open(node.url);
      const { token, lease } = await kv.lock("a");
      assert.deepEqual([token, lease.id], expected);
    });
  }

  test("a waiter keeps one queued watch across lost races, and skips stale releases", async () => {
    const gone = (version: bigint) => ({ events: [{ kind: EventKind.DELETED, item: { key: "a", version } }], token: "t" });
    const winners = ["5", "9", "11"];
    const closed = Promise.withResolvers<void>();
    const watches: boolean[] = [];
    await using node = await leaseServer({
      put: () => (winners.length > 0 ? Promise.reject(refusal(Code.Aborted, "VERSION_MISMATCH", undefined, undefined, { actual: winners.shift()! })) : { version: 13n }),
      async *watch(request, context) {
        if (!request.queued) return;
        watches.push(request.state);
        context.signal.addEventListener("abort", () => closed.resolve());
        yield* [{ events: heldBy(77n), token: "t" }, gone(6n), gone(8n), gone(10n)];
        // Only the releases 6 and 10 may cause a put. A third put would leave no winner, and acquire the lock too early.
        while (winners.length > 0) await setTimeout(10, undefined, { signal: context.signal });
        yield { events: [{ kind: EventKind.PUT, item: { key: "a", version: 12n, lease: 1n } }], token: "t" };
        await hang(request, context);
      },
    });
    using kv = open(node.url);

    assert.equal((await kv.lock("a")).token, 12n);
    await closed.promise;
    assert.deepEqual(watches, [true]);
  });

  test("the lease decides the end of a block whose release fails", async () => {
    let now = 0;
    await using node = await leaseServer({ put: () => ({ version: 5n }), delete: () => Promise.reject(refusal(Code.DataLoss, "CORRUPTION")) });
    using kv = new TestClient({ endpoints: node.url }, { ...SYSTEM_CLOCK, now: () => now });
    const hold = async (ms: number) => {
      await using _lock = await kv.lock("a", { ttl: 600 });
      now += ms;
    };

    await hold(1_000);
    await assert.rejects(hold(600_000), { kind: "lock-lost" });
  });

  test("the default ttl comes from the cluster", async () => {
    for (const [header, ttl] of Object.entries({ "50": 50, "3600": 3600, "": 10, "9": 10, "3601": 10, "5e1": 10, "-50": 10 })) {
      await using node = await leaseServer({ getRing: advertising(header), put: () => ({ version: 5n }) });
      using kv = open(node.url);

      const locks = [await kv.tryLock("a"), await kv.lock("a"), await kv.election("a").campaign(1), await kv.lock("a", { ttl: 10 })];
      assert.deepEqual(locks.map((lock) => lock?.lease.ttl), [ttl, ttl, ttl, 10], header);
    }
  });

  test("the first grant outlasts a slow election", async () => {
    let grants = 0;
    const grantLease = () => (++grants < 30 ? Promise.reject(refusal(Code.Unavailable, "NO_LEADER")) : { id: 1n });
    await using node = await leaseServer({ getRing: advertising("600"), grantLease, put: () => ({ version: 5n }) });
    using kv = open(node.url);
    assert.equal((await kv.lock("a")).token, 5n);
  });

  test("a waiter revokes its abandoned lease", async () => {
    const unknown = refusal(Code.DeadlineExceeded, "OUTCOME_UNKNOWN");
    const revoked: bigint[] = [];
    let electing = true;
    await using node = await leaseServer({
      put: ({ lease }) => Promise.reject(lease === 1n ? unknown : HELD),
      revokeLease: ({ id }) => (electing ? Promise.reject(unknown) : { revoked: revoked.push(id) > 0 }),
      async *watch() {
        electing = false;
        yield { events: heldBy(1n), token: "t" };
        yield { events: [{ kind: EventKind.PUT, item: { key: "a", version: 6n, lease: 2n } }], token: "t" };
      },
    });
    using kv = open(node.url);

    await kv.lock("a");
    assert.deepEqual(revoked, [1n]);
  });

  test("a lock fails if every endpoint is frozen", async () => {
    await using node = await leaseServer({ getRing: hang });
    using kv = new TestClient({ endpoints: [node.url, node.url], timeoutMs: 100 }, SYSTEM_CLOCK);
    await assert.rejects(kv.lock("a"), { kind: /deadline-exceeded|unavailable/ });
  });

  test("a missing key causes an early renewal, but no loss", { timeout: 20_000 }, async (t) => {
    let renewals = 0;
    await using node = await leaseServer({ put: () => ({ version: 5n }), watch: state(), renewLeases: () => (renewals++, {}) });
    using kv = open(node.url);

    const { lease } = await kv.lock("a", { ttl: 600 });
    while (renewals === 0) await setTimeout(10, undefined, { signal: t.signal });
    assert.equal(lease.lost, false);
  });

  for (const [expiry, item, warnings] of [["no expiry", {}, 1], ["a ttl", { ttl: 5 }, 0], ["a lease", { lease: 9n }, 0]] as const) {
    test(`a waiter warns ${warnings} times about a key with ${expiry}`, async (t) => {
      const warn = t.mock.method(console, "warn", () => undefined);
      await using node = await leaseServer({
        put: () => Promise.reject(HELD),
        async *watch() {
          for (const version of [3n, 4n]) yield { events: [{ kind: EventKind.PUT, item: { key: "a", version, ...item } }], token: "t" };
          yield { events: heldBy(1n), token: "t" };
        },
      });
      using kv = open(node.url);

      await kv.lock("a");
      assert.equal(warn.mock.callCount(), warnings);
    });
  }

  test("a reset reports only a changed leader", async () => {
    await using node = await leaseServer({
      async *watch() {
        yield { events: heldBy(1n), token: "t" };
        yield { reset: true, events: heldBy(1n), token: "t" };
        yield { events: [{ kind: EventKind.PUT, item: { key: "a", version: 6n } }], token: "t" };
        yield { reset: true, token: "t" };
      },
    });
    using kv = open(node.url);
    const seen = [];
    for await (const leader of kv.election("a").observe()) {
      if (seen.push(leader?.version) === 3) break;
    }
    assert.deepEqual(seen, [5n, 6n, undefined]);
  });
});

describe("on a running server", { timeout: 60_000 }, () => {
  test("contenders exclude each other", async () => {
    using kv = new Client({ endpoints: testServer.grpc, timeoutMs: 30_000 });
    const name = crypto.randomUUID();
    let latest = 0n;
    const contend = async (): Promise<void> => {
      for (let round = 0; round < 5; round++) {
        await using lock = await kv.lock(name, { ttl: 60 });
        assert.ok(lock.token > latest);
        latest = lock.token;
        assert.equal(await kv.tryLock(name), undefined);
        assert.ok((await kv.txn({ when: [lock.guard] })).succeeded);
        assert.equal(latest, lock.token);
      }
    };
    await Promise.all(Array.from({ length: 4 }, contend));
  });

  test("a block fails if its lock was lost, unless it has released the lock or is a leader's", async () => {
    using kv = new Client({ endpoints: testServer.grpc, timeoutMs: 30_000 });
    const key = crypto.randomUUID();
    const lost = { name: "KvError", kind: "lock-lost", code: "ABORTED", reason: "LOCK_LOST", metadata: { key } };
    const evicted = async (acquire: Promise<Lock>, then?: (lock: Lock) => Promise<unknown>) => {
      await using lock = await acquire;
      await kv.revokeLease(lock.lease.id);
      await (await kv.lock(key)).release();
      await then?.(lock);
    };

    await assert.rejects(evicted(kv.lock(key)), lost);
    await assert.rejects(evicted(kv.lock(key), (lock) => lock.transact((t) => t.put(`${key}/report`, 1))), lost);
    await assert.rejects(evicted(kv.lock(key), (lock) => lock.transact((t) => t.get(`${key}/report`))), lost);
    await evicted(kv.lock(key), (lock) => lock.release());
    await evicted(kv.election(key).campaign(1));
    assert.equal(await kv.get(`${key}/report`), undefined);

    await using lock = await kv.lock(key, { ttl: 600 });
    await lock.transact((t) => t.put(`${key}/report`, 2));
    assert.equal((await kv.get(`${key}/report`))?.text, "2");
    kv.close(); // The lock lasts until its lease's deadline, so the block ends normally.
  });

  test("a revoked leader is fenced and replaced", async () => {
    using kv = new Client({ endpoints: testServer.grpc, timeoutMs: 30_000 });
    const election = kv.election(crypto.randomUUID());
    const first = await election.campaign("n1", { ttl: 600 }); // No regular renewal is due during the test.
    const [second] = await Promise.all([election.campaign("n2"), kv.revokeLease(first.lease.id), loss(first.lease)]);
    assert.equal((await kv.txn({ when: [first.guard] })).succeeded, false);
    await first.resign();
    const leader = JSON.parse(JSON.stringify(await election.leader()));
    assert.deepEqual([leader.text, leader.version, leader.lease], ['"n2"', `${second.token}`, `${second.lease.id}`]);
    await second.resign();
    await second.resign();
    assert.equal(await election.leader(), undefined);
  });
});

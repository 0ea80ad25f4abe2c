#!/usr/bin/env python3
"""An application written for release 0.3.0. Never edit it: if it fails, fix the client."""

import asyncio
from datetime import timedelta

from kvstore import AsyncClient, Client, add, field
from kvstore.errors import VersionMismatch


def documents(kv):
    version = kv.put("user/1", {"age": 36}, ttl=timedelta(hours=1), if_version=0)
    kv.merge_patch("user/1", {"age": 37})
    assert kv.get("user/1", pointer="/age").json() == 37
    assert kv.get("missing", consistency="stale") is None

    try:
        kv.delete("user/1", if_version=version)
        raise AssertionError("an outdated version was accepted")
    except VersionMismatch as error:
        assert error.reason == "VERSION_MISMATCH"

    kv.put_text("user/2", '{"age":9}')
    assert [entry.key for entry in kv.range(prefix="user/", filter=[field("/age", ">=", 18)])] == ["user/1"]
    assert kv.delete_range(prefix="user/") == 2


def transactions(kv):
    kv.batch_put({"a": 10, "b": 0})
    kv.transact(lambda t: t.put("b", t.get("a").json()))

    with kv.lock("lock", timeout=60) as lock:
        assert kv.txn(when=[lock.guard], do=[add("b", 1)])
    assert kv.get("b").text == "11"


def streams(kv):
    with kv.session() as session:
        version = session.put("job/1", 1).result()

    change = next(iter(kv.watch(prefix="job/", state=True)))
    assert (change.kind, change.key, change.entry.version) == ("put", "job/1", version)

    with kv.cache("job/") as cache:
        assert cache.get("job/1").json() == 1


async def coroutines():
    async def increment(t):
        t.put("n/0", (await t.get("n/0")).json() + 1)

    async with AsyncClient(timeout=60) as kv:
        async with kv.session() as session:
            await asyncio.gather(*(session.put(f"n/{n}", n) for n in range(3)))
        await kv.transact(increment)
        assert [entry.json() async for entry in kv.scan(prefix="n/")] == [1, 1, 2]

        async with await kv.lease(60) as lease:
            await asyncio.create_task(kv.put("worker", 1, lease=lease.id))
            assert (await kv.get("worker")).lease == lease.id


with Client(timeout=60) as client:
    documents(client)
    transactions(client)
    streams(client)
asyncio.run(coroutines())

"""An `AsyncClient` and its handles on more than one event loop."""

import asyncio
import gc
from contextlib import closing

import pytest
from test_cache import until
from test_stream_limit import Node

from kvstore import AsyncClient


def test_client_moves_to_each_new_loop_without_leaking_connections(kvstore_server, caplog, monkeypatch):
    monkeypatch.setattr("kvstore._loops.DRAIN_SECONDS", 0.3)  # Allows for a busy machine.
    kv = kvstore_server.async_client()

    async def use_streams(number):
        async with kv.session() as session:
            assert (await session.get("a")).json() == number
        async with await kv.lock("lock"), await kv.cache("a") as cache:
            assert cache.get("a").json() == number

    for number in range(3):
        asyncio.run(kv.put("a", number))
        if number == 0:
            caplog.clear()  # The first loop may receive completions of other tests.
        asyncio.run(use_streams(number))
    asyncio.run(kv.close())

    gc.collect()  # The traceback of a cancelled call keeps its connection in a reference cycle.
    until(lambda: Node(kvstore_server.endpoint, kvstore_server.http, 0).connections() == 0)
    assert not caplog.text


def test_second_open_loop_is_rejected_before_sending(endpoints, key):
    kv = AsyncClient(endpoints)

    async def first_item(items):
        return await anext(items)

    with closing(asyncio.new_event_loop()) as loop:
        cache = loop.run_until_complete(kv.cache(key))
        lease = loop.run_until_complete(kv.lease(60))
        for call in (kv.put(key, 1), first_item(kv.scan()), first_item(kv.watch()), cache.close(), lease.wait_lost()):
            with pytest.raises(RuntimeError, match="another event loop, which is still open; create one"):
                asyncio.run(call)

        assert loop.run_until_complete(kv.get(key)) is None
        for handle in (cache, lease, kv):
            loop.run_until_complete(handle.close())


def test_handles_end_with_their_loop(endpoints, key):
    kv = AsyncClient(endpoints)

    async def open_handles():
        return kv.session(), await kv.cache(key), await kv.lock(key)

    session, cache, lock = asyncio.run(open_handles())
    with pytest.raises(RuntimeError, match="session belongs to another event loop, which has ended"):
        asyncio.run(session.put(key, 1))
    with pytest.raises(RuntimeError, match="its event loop has ended"):
        cache.get(key)
    assert lock.lease.lost

    asyncio.run(cache.close())
    asyncio.run(lock.release())
    assert asyncio.run(kv.get(key)) is None
    asyncio.run(kv.close())

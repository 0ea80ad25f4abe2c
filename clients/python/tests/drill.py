"""This client's part in `tests/system/drills/regions.py`, which describes its protocol. A second argument selects asyncio."""

import asyncio
import os
import sys
import threading

from kvstore import AsyncClient, Client, add, put

NAME = sys.argv[1]
watched = set()


def blocking():
    client = Client()
    lock = client.lock(f"lock/{NAME}")

    def watch():
        try:
            watched.update(change.key for change in client.watch(prefix=f"{NAME}/", state=True))
        finally:
            os._exit(1)

    threading.Thread(target=watch, daemon=True).start()
    for method, key in map(str.split, sys.stdin):
        if method == "put":
            client.put(key, 1)
        elif method == "txn":
            assert client.txn(when=[lock.guard], do=[put(key, 1), add(f"count/{NAME}")])
            lock.lease.check()
        else:
            assert client.get(key) is not None
        print(len(watched), flush=True)


async def waiting():
    client = AsyncClient()
    lock = await client.lock(f"lock/{NAME}")

    async def watch():
        async for change in client.watch(prefix=f"{NAME}/", state=True):
            watched.add(change.key)

    watching = asyncio.create_task(watch())
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, key = line.split()
        if method == "put":
            await client.put(key, 1)
        elif method == "txn":
            assert await client.txn(when=[lock.guard], do=[put(key, 1), add(f"count/{NAME}")])
            lock.lease.check()
        else:
            assert await client.get(key) is not None
        assert not watching.done(), watching.exception()
        print(len(watched), flush=True)


if sys.argv[2:] == ["asyncio"]:
    asyncio.run(waiting())
else:
    blocking()

"""Puts and gets keys for `tests/system/clients/cluster.py`.

For each line `PREFIX COUNT` it puts and gets that many keys, and prints `done`. With the argument
`asyncio` it uses `AsyncClient`. It holds a lock throughout, which must survive the killed node.
"""

import asyncio
import sys

from kvstore import AsyncClient, Client, Entry

#: A shard has no leader for a while after one was killed.
TIMEOUT_SECONDS = 20.0
LOCK_TTL_SECONDS = 15


def check(key: str, entry: Entry | None, number: int) -> None:
    if entry is None or entry.json() != number:
        sys.exit(f"{key}: got {entry}, want {number}")


def blocking() -> None:
    with Client(timeout=TIMEOUT_SECONDS) as client, client.lock("lock/python", ttl=LOCK_TTL_SECONDS) as lock:
        for line in sys.stdin:
            prefix, count = line.split()
            for number in range(int(count)):
                key = f"{prefix}/{number}"
                client.put(key, number)
                check(key, client.get(key), number)
            print("done", flush=True)
        lock.lease.check()
        assert client.txn(when=[lock.guard])


async def waiting() -> None:
    async with (
        AsyncClient(timeout=TIMEOUT_SECONDS) as client,
        await client.lock("lock/asyncio", ttl=LOCK_TTL_SECONDS) as lock,
    ):
        while line := await asyncio.to_thread(sys.stdin.readline):
            prefix, count = line.split()
            for number in range(int(count)):
                key = f"{prefix}/{number}"
                await client.put(key, number)
                check(key, await client.get(key), number)
            print("done", flush=True)
        lock.lease.check()
        assert await client.txn(when=[lock.guard])


if sys.argv[1:] == ["asyncio"]:
    asyncio.run(waiting())
else:
    blocking()

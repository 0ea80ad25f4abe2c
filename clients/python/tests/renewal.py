"""The Python worker of `tests/system/drills/certificates.py`, which describes the commands. `asyncio` selects `AsyncClient`."""

import asyncio
import sys
import time

from kvstore import AsyncClient, Client, Entry, KvError

PIPELINED_PUTS = 20


def value_of(entry: Entry | None) -> object:
    return None if entry is None else entry.json()


def run_blocking(client: Client) -> None:
    key = "python/value"
    locks = [client.lock("python/lock"), client.election("python/leader").campaign("python")]
    cache = client.cache(key)
    sessions = {"check": client.session(), "idle": client.session()}

    client.put(key, 0)
    changes = client.watch(prefix=key, state=True)
    next(changes)

    while command := sys.stdin.readline().strip():
        if command in sessions:
            puts = [sessions[command].put("python/session", number) for number in range(PIPELINED_PUTS)]
            versions = [put.result() for put in puts]
            assert versions == sorted(versions)
        else:
            try:
                client.put(key, int(command))
            except KvError as error:
                print(error, flush=True)
                continue
            assert value_of(next(changes).entry) == int(command)
            while value_of(cache.get(key)) != int(command):
                time.sleep(0.01)

        if command == "check":
            assert list(client.scan(prefix=key))
            assert not any(lock.lease.lost for lock in locks)
            assert client.txn(when=[lock.guard for lock in locks])
        print("done", flush=True)

    for session in sessions.values():
        session.close()
    client.close()


async def run_async(client: AsyncClient) -> None:
    key = "asyncio/value"
    locks = [await client.lock("asyncio/lock"), await client.election("asyncio/leader").campaign("asyncio")]
    cache = await client.cache(key)
    sessions = {"check": client.session(), "idle": client.session()}

    await client.put(key, 0)
    changes = client.watch(prefix=key, state=True)
    await anext(changes)

    while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if command in sessions:
            puts = [sessions[command].put("asyncio/session", number) for number in range(PIPELINED_PUTS)]
            versions = await asyncio.gather(*puts)
            assert versions == sorted(versions)
        else:
            try:
                await client.put(key, int(command))
            except KvError as error:
                print(error, flush=True)
                continue
            assert value_of((await anext(changes)).entry) == int(command)
            while value_of(cache.get(key)) != int(command):  # noqa: ASYNC110
                await asyncio.sleep(0.01)

        if command == "check":
            assert [entry async for entry in client.scan(prefix=key)]
            assert not any(lock.lease.lost for lock in locks)
            assert await client.txn(when=[lock.guard for lock in locks])
        print("done", flush=True)

    for session in sessions.values():
        await session.close()
    await client.close()


if sys.argv[1:] == ["asyncio"]:
    asyncio.run(run_async(AsyncClient()))
else:
    run_blocking(Client())

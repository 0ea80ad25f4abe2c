"""The conformance steps that test the client itself: mistakes and typed reads."""

import asyncio
import inspect
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass
from unittest.mock import patch

from kvstore import AsyncClient, DecodeError, VersionMismatch


@dataclass
class Person:
    name: str
    age: int


async def settled(result):
    if isinstance(result, Future):
        return result.result(timeout=10)
    return await result if inspect.isawaitable(result) else result


async def rejected(call, message):
    try:
        await settled(call())
    except (TypeError, ValueError, RuntimeError) as error:
        assert message in str(error)
        return {"rejected": True}
    return {"rejected": False}


async def transact(client, function):
    async def function_async(t):
        return await settled(function(t))

    return await settled(client.transact(function_async if isinstance(client, AsyncClient) else function))


async def misuse_transaction(client, mistake, key, other_key):
    def leak(t):
        t.put(key, 1)
        return t

    async def coroutine(t):
        t.put(key, 1)

    async def generator(t):
        yield t.put(key, 1)

    is_async = isinstance(client, AsyncClient)
    if mistake == "deferred_body":
        return await rejected(lambda: client.transact(generator if is_async else coroutine), "transaction function")
    if mistake == "pending_read":
        return await rejected(lambda: (pending_task if is_async else pending_thread)(client, key, other_key), "pending")

    t = await transact(client, leak)
    calls = {"late_read": lambda: t.get(other_key), "late_write": lambda: t.put(other_key, 1)}
    return await rejected(calls[mistake], "has ended")


async def pending_task(client, key, other_key):
    tasks = []

    async def credit(t):
        await t.get(other_key)
        t.put(other_key, 1)

    async def function(t):
        t.put(key, 1)
        tasks.append(asyncio.create_task(credit(t)))
        await asyncio.sleep(0)

    try:
        await client.transact(function)
    finally:
        await asyncio.gather(*tasks, return_exceptions=True)


def pending_thread(client, key, other_key):
    reading = threading.Event()
    returned = threading.Event()
    get = client.get

    def delayed_get(*arguments, **options):
        reading.set()
        assert returned.wait(30)
        return get(*arguments, **options)

    def credit(t):
        t.get(other_key)
        t.put(other_key, 1)

    def function(t):
        t.put(key, 1)
        pool.submit(credit, t)
        assert reading.wait(30)

    with patch.object(client, "get", delayed_get), ThreadPoolExecutor(1) as pool:
        try:
            client.transact(function)
        finally:
            returned.set()


async def put_lossy(keys, key, content):
    value = {"nested": [{"nan": float("nan"), "opaque": object()}[content]]}
    return await rejected(lambda: keys.put(key, value), "cannot be written as JSON")


async def increment_if_unchanged(keys, key, callers, times):
    async def work(entry):
        done = 0
        # Each conflict implies another worker's increment.
        for _ in range(callers * times):
            try:
                await settled(keys.put(key, entry.decode(int) + 1 if entry else 1, if_unchanged=entry))
                done += 1
            except VersionMismatch:
                pass
            if done == times:
                return

            entry = await settled(keys.get(key))
            await asyncio.sleep(0)

    entries = [await settled(keys.get(key)) for _ in range(callers)]
    await asyncio.gather(*map(work, entries))
    return {}


async def first(items):
    is_async = inspect.isasyncgen(items)
    try:
        return await anext(items) if is_async else next(items)
    finally:
        await settled(items.aclose() if is_async else items.close())


async def read_typed(client, keys, key, through):
    async def read_async(t):
        return (await t.get(key)).decode(Person)

    try:
        match through:
            case "get":
                person = (await settled(keys.get(key))).decode(Person)
            case "query":
                person = (await first(client.query(prefix=key))).decode(Person)
            case "watch":
                person = (await first(client.watch(keys=[key], state=True))).entry.decode(Person)
            case "transaction" if isinstance(client, AsyncClient):
                person = await client.transact(read_async)
            case "transaction":
                person = client.transact(lambda t: t.get(key).decode(Person))
    except DecodeError as error:
        return {"mismatch": error.key}
    return asdict(person)

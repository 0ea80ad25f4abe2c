"""Mistakes that would lose writes, beyond the conformance cases, and the correct programs that resemble them."""

import asyncio
import queue
import threading
from dataclasses import replace
from functools import partial

import pytest
from client_steps import Person, settled

from kvstore import AsyncClient, Client, Entry, VersionMismatch, put, unchanged
from kvstore.v1 import kv_pb2


@pytest.fixture
def kv(endpoints):
    with Client(endpoints) as client:
        yield client


def transact_async(endpoints, function):
    async def run():
        async with AsyncClient(endpoints) as client:
            return await client.transact(function)

    return asyncio.run(run())


async def coroutine(key, t):
    t.put(key, 1)


def generator(key, t):
    yield t.put(key, 1)


async def async_generator(key, t):
    yield t.put(key, 1)


@pytest.mark.parametrize("body", [coroutine, generator, async_generator])
def test_body_that_does_not_run_is_rejected(kv, endpoints, key, body):
    def half(t):
        t.put(key, 0)
        return body(key, t)

    async def half_async(t):
        return half(t)

    for function in (partial(body, key), half):
        with pytest.raises(TypeError, match="that nothing"):
            kv.transact(function)
    with pytest.raises(TypeError, match="that nothing"):
        transact_async(endpoints, half_async)
    assert kv.get(key) is None


def test_function_may_return_a_generator_of_its_results(kv, key):
    def function(t):
        t.put(key, [1, 2])
        return (2 * number for number in t.get(key).json())

    assert list(kv.transact(function)) == [2, 4]


@pytest.mark.parametrize("turns", [0, 1, 2])
@pytest.mark.parametrize("wrap", [lambda read: read, asyncio.gather, partial(asyncio.wait_for, timeout=30)])
def test_unawaited_task_prevents_the_commit(kv, endpoints, key, wrap, turns):
    async def credit(t):
        await wrap(t.get(key + "b"))
        t.put(key + "b", 10)

    async def transfer(t):
        t.put(key, 90)
        asyncio.gather(credit(t), return_exceptions=True)
        for _ in range(turns):
            await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="pending calls, so nothing was written"):
        transact_async(endpoints, transfer)
    assert kv.count(prefix=key) == 0


@pytest.mark.parametrize("turns", [0, 1, 2])
def test_unused_prefetch_and_cancelled_task_are_harmless(kv, endpoints, key, turns):
    async def read(t):
        await t.get(key + "c")

    async def function(t):
        tasks = [asyncio.create_task(t.get(key + "b")), asyncio.create_task(read(t))]
        for _ in range(turns):
            await asyncio.sleep(0)
        tasks[1].cancel()
        t.put(key, 1)

    transact_async(endpoints, function)
    assert kv.get(key).json() == 1


def test_transaction_of_an_earlier_run_is_rejected(kv, key):
    runs = []

    def function(t):
        runs.append(t)
        if t.get(key) is None:
            kv.put(key, "conflict")
        runs[0].delete(key)

    with pytest.raises(RuntimeError, match="the transaction has ended"):
        kv.transact(function)
    assert len(runs) == 2


WRITES = {
    "put": [{}],
    "put_text": ["{}"],
    "put_raw": [b""],
    "touch": [60],
    "merge_patch": [{}],
    "merge_patch_text": ["{}"],
    "json_patch": [[]],
    "json_patch_text": ["[]"],
    "delete": [],
}


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_every_conditional_write_takes_an_entry(kv, endpoints, key, kind):
    async def check(target):
        for method, arguments in WRITES.items():
            write = partial(getattr(target, method), key, *arguments)
            kv.put(key, {})
            stale = kv.get(key)
            kv.put(key, {})

            for entry in (None, stale):
                with pytest.raises(VersionMismatch):
                    await settled(write(if_unchanged=entry))
            with pytest.raises(TypeError, match=r"if_version is None; .*if_unchanged"):
                await settled(write(if_version=None))
            assert await settled(write(if_unchanged=kv.get(key)))

        kv.put(key, {"name": "Ada", "age": 1, "email": "x"})
        entry = await settled(target.get(key))
        await settled(target.put(key, replace(entry.decode(Person), age=2), if_unchanged=entry))
        assert kv.get(key).json() == {"name": "Ada", "age": 2, "email": "x"}

    async def run():
        client = kind(endpoints)
        for target in (client.session(), client):
            await check(target)
            await settled(target.close())

    asyncio.run(run())


def test_unchanged_condition(kv, key):
    assert kv.txn(when=[unchanged(key, None)], do=[put(key, 1)])
    assert not kv.txn(when=[unchanged(key, None)], do=[put(key, 2)])

    condition = unchanged(key, kv.get(key))
    assert kv.txn(when=[condition], do=[put(key, 3)])
    assert not kv.txn(when=[condition], do=[put(key, 4)])


def test_invalid_conditions(kv, key):
    with pytest.raises(ValueError, match="belongs to key 'other'"):
        kv.put(key, 1, if_unchanged=Entry("other", 1))
    with pytest.raises(ValueError, match="has no version"):
        kv.put(key, 1, if_unchanged=Entry(key, 0))
    with pytest.raises(ValueError, match="pass only one"):
        kv.put(key, 1, if_unchanged=None, if_version=0)
    with pytest.raises(TypeError, match="must be an Entry or None, not bool"):
        kv.put(key, 1, if_unchanged=True)


def test_session_callback_does_not_deadlock_on_a_full_window(serve):
    registered = threading.Event()
    errors = queue.Queue()

    def respond(requests, context):
        registered.wait(30)
        for request in requests:
            yield kv_pb2.SessionResponse(id=request.id, put=kv_pb2.PutResponse(version=1))

    def callback(_):
        session.put("b", 1)
        with pytest.raises(RuntimeError) as raised:
            session.put("c", 1)
        errors.put(raised)

    with Client(serve(respond).endpoint) as client, client.session(window=1) as session:
        session.put("a", 1).add_done_callback(callback)
        registered.set()
        errors.get(timeout=30).match("use another thread")

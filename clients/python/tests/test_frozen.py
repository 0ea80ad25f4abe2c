"""Every streaming call of both clients survives a frozen first endpoint, which is a relay in front of the real node.

The cases mostly wait for timeouts, so a fixture runs them concurrently and each test reports one result.
"""

import asyncio
import inspect
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import grpc
import pytest
from fake import Fake, Relay, answer

from kvstore import AsyncClient, Client, DeadlineExceeded, OutcomeUnknown, Unavailable, field
from kvstore._channels import Option, _options
from kvstore.v1 import kv_pb2

TIMEOUT_SECONDS = 5
#: Less than the 40 s after which keepalive pings would detect the frozen node.
PATIENCE_SECONDS = 35
FILTER = [field("/n", ">=", 0)]


async def call(method: Any, *arguments: Any, **options: Any) -> Any:
    if inspect.iscoroutinefunction(method):
        return await method(*arguments, **options)
    result = await asyncio.to_thread(method, *arguments, **options)
    return await asyncio.wrap_future(result) if isinstance(result, Future) else result


async def take(stream: Any) -> Any:
    return await (anext(stream, None) if inspect.isasyncgen(stream) else call(next, stream, None))


class Setup:
    """A client with the endpoints [relay, node], a direct client, and an unused key."""

    def __init__(self, kind: Any, endpoint: str) -> None:
        self.relay = Relay(endpoint)
        self.kv = kind([self.relay.endpoint, endpoint], route=False, timeout=TIMEOUT_SECONDS)
        self.direct = AsyncClient(endpoint, route=False, timeout=PATIENCE_SECONDS)
        self.key = secrets.token_hex(8)

    async def connect(self) -> None:
        """Opens both connections, because gRPC's connect timeout would otherwise detect the frozen node."""
        await call(self.kv.get, self.key, timeout=PATIENCE_SECONDS)

        # A watch has no timeout of its own, and a slow start must cause no failover.
        self.kv._timeout = PATIENCE_SECONDS
        changes = self.kv.watch(keys=[self.key], progress=True)
        await take(changes)
        self.kv._timeout = TIMEOUT_SECONDS
        await (changes.aclose() if inspect.isasyncgen(changes) else call(changes.close))


async def watch(setup: Setup, **options: Any) -> None:
    await setup.direct.put(setup.key, {"n": 1})
    changes = setup.kv.watch(keys=[setup.key], state=True, **options)
    assert (await take(changes)).kind == "put"

    setup.relay.frozen = True
    version = await setup.direct.put(setup.key, {"n": 2})
    while (await take(changes)).version != version:
        pass


async def observe(setup: Setup) -> None:
    leaders = setup.kv.election(setup.key).observe()
    assert await take(leaders) is None

    setup.relay.frozen = True
    version = await setup.direct.put(setup.key, 1)
    assert (await take(leaders)).version == version


async def cache(setup: Setup, **options: Any) -> None:
    cached = await call(setup.kv.cache, setup.key, **options)

    setup.relay.frozen = True
    await setup.direct.put(setup.key, {"n": 1})
    while setup.key not in cached:  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def fill(setup: Setup) -> list[str]:
    """Stores keys, and makes the relay freeze partway through them."""
    values = {f"{setup.key}/{n}": {"n": n, "padding": f"<{n}>" * 10_000} for n in range(8)}
    await setup.direct.batch_put(values, per_shard=True)
    setup.relay.freeze_at = b"<6><6>"
    return list(values)


async def cache_load(setup: Setup) -> None:
    keys = await fill(setup)
    try:
        cached = await call(setup.kv.cache, setup.key)
    except DeadlineExceeded:
        assert setup.kv._endpoints.current_address()[0] == 1
        cached = await call(setup.kv.cache, setup.key)
    assert len(cached) == len(keys)


async def scan(setup: Setup) -> None:
    keys = await fill(setup)
    entries = setup.kv.scan(prefix=setup.key)
    assert [(await take(entries)).key for _ in keys] == keys
    assert await take(entries) is None


async def snapshot_scan(setup: Setup) -> None:
    keys = [f"{setup.key}/{n:04}" for n in range(1_001)]
    await setup.direct.batch_put(dict.fromkeys(keys, 1), per_shard=True)
    entries = setup.kv.scan(prefix=setup.key)
    assert (await take(entries)).key == keys[0]

    setup.relay.frozen = True
    rest = [entry async for entry in entries] if inspect.isasyncgen(entries) else await call(list, entries)
    assert [entry.key for entry in rest] == keys[1:]


async def session(setup: Setup) -> None:
    first = setup.kv.session()
    if not setup.relay.frozen:
        await call(first.put, setup.key, 1)

    setup.relay.frozen = True
    with pytest.raises(OutcomeUnknown, match="has not responded"):
        await call(first.put, setup.key, 2)
    with pytest.raises(Unavailable):
        await call(first.close)

    second = setup.kv.session()
    await call(second.put, setup.key, 3)
    await call(second.close)


async def lock(setup: Setup, *, campaign: bool = False) -> None:
    holder = await setup.direct.lock(setup.key, ttl=600, value="first holder")
    setup.relay.freeze_at = b"first holder"
    acquire = setup.kv.election(setup.key).campaign if campaign else partial(setup.kv.lock, setup.key)
    waiter = asyncio.create_task(call(acquire, value=1))
    while not setup.relay.frozen:  # noqa: ASYNC110
        await asyncio.sleep(0.05)

    await holder.release()
    assert (await waiter).token > holder.token


async def lock_grant(setup: Setup) -> None:
    await call(setup.kv.try_lock, f"{setup.key}/other")  # Fetches the default TTL.
    setup.relay.frozen = True
    await call(setup.kv.lock, setup.key)


async def lock_put(setup: Setup) -> None:
    setup.relay.freeze_at = setup.key.encode()
    await call(setup.kv.lock, setup.key, timeout=PATIENCE_SECONDS)


async def lock_release(setup: Setup) -> None:
    held = await call(setup.kv.lock, setup.key, ttl=600)
    setup.relay.frozen = True
    await call(held.release)
    assert await setup.direct.get(setup.key) is None


Scenario = Callable[[Setup], Awaitable[None]]
CALLS: dict[str, Scenario] = {
    "watch": watch,
    "filtered watch": partial(watch, filter=FILTER),
    "observe": observe,
    "cache": cache,
    "filtered cache": partial(cache, filter=FILTER),
    "scan": scan,
    "session": session,
    "lock": lock,
    "campaign": partial(lock, campaign=True),
}
STEPS: dict[str, Scenario] = {
    step.__name__: step for step in (cache_load, snapshot_scan, lock_grant, lock_put, lock_release)
}
MOMENTS: dict[str, dict[str, Scenario]] = {
    "unconnected": {"cache": cache, "lock": lock},
    "before": CALLS,
    "during": CALLS | STEPS,
}
CASES = {
    f"{kind.__name__}-{name}-{moment}": (kind, scenario, moment)
    for kind in (Client, AsyncClient)
    for moment, scenarios in MOMENTS.items()
    for name, scenario in scenarios.items()
}


@pytest.fixture(scope="module")
def failures(endpoints: str) -> dict[str, BaseException | None]:
    node = endpoints.split(",")[0]
    must_connect = {node.removeprefix("http://").rstrip("/")}
    starting = asyncio.Lock()

    def options(address: str) -> list[Option]:
        """Extends the connect timeout of healthy endpoints, so that a slow handshake causes no failover."""
        chosen = dict(_options(address))
        if address in must_connect:
            chosen["grpc.min_reconnect_backoff_ms"] = PATIENCE_SECONDS * 1_000
        return list(chosen.items())

    async def run(kind: Any, scenario: Scenario, moment: str) -> None:
        setup = Setup(kind, node)
        try:
            # Cases start one at a time, each after a round trip, so a busy machine starts them more slowly. In one
            # burst, they would spend their deadlines waiting for the shared event loop and the GIL.
            async with starting:
                await setup.direct.get(setup.key)
                if moment != "unconnected":
                    must_connect.add(setup.relay.endpoint)
                    await setup.connect()
                    must_connect.remove(setup.relay.endpoint)

            setup.relay.frozen = moment != "during"
            await asyncio.wait_for(scenario(setup), PATIENCE_SECONDS)
            assert setup.relay.frozen
        finally:
            await call(setup.kv.close)
            await setup.direct.close()
            setup.relay.close()

    async def run_all() -> list[BaseException | None]:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(CASES)))
        return await asyncio.gather(*(run(*case) for case in CASES.values()), return_exceptions=True)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kvstore._channels._options", options)
        return dict(zip(CASES, asyncio.run(run_all()), strict=True))


@pytest.mark.parametrize("case", CASES)
def test_call_survives_a_frozen_endpoint(failures: dict[str, BaseException | None], case: str) -> None:
    if (failure := failures[case]) is not None:
        raise failure


def test_lock_fails_after_trying_every_endpoint(open_client: Callable[..., Any], serve: Callable[..., Fake]) -> None:
    def silent(request: Any, context: Any) -> None:
        while context.is_active():
            time.sleep(0.01)

    servers = [serve() for _ in range(3)]
    for server in servers:
        server.ring = silent

    with pytest.raises(DeadlineExceeded):
        open_client(*servers, route=False, timeout=0.5).lock("a")
    assert all(server.rings for server in servers)


def test_slow_session_survives_while_its_node_responds(serve: Callable[..., Fake]) -> None:
    def slow(requests: Any, context: Any) -> Iterator[Any]:
        for request in requests:
            while server.rings < 2 and context.is_active():
                time.sleep(0.01)
            yield kv_pb2.SessionResponse(id=request.id, put=kv_pb2.PutResponse(version=7))

    server = serve(slow)
    with Client(server.endpoint, route=False, timeout=1) as kv, kv.session() as pipeline:
        assert pipeline.put("a", 1).result(PATIENCE_SECONDS) == 7


@pytest.mark.parametrize("method", ["Range", "GrantLease", "Put", "Delete"])
def test_slow_call_is_not_cut_short(serve: Callable[..., Fake], method: str) -> None:
    def respond(request: Any, context: Any) -> Any:
        name = type(request).__name__.removesuffix("Request")
        # Simulates work that needs 60% of the timeout, without waiting for it.
        if name == method and context.time_remaining() < 60:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the deadline is too short")

        responses = {"Watch": [], "GrantLease": kv_pb2.GrantLeaseResponse(id=1), "Put": kv_pb2.PutResponse(version=1)}
        return responses.get(name, getattr(kv_pb2, f"{name}Response")())

    async def scenario(kind: Any) -> None:
        kv = kind([server.endpoint for server in servers], route=False, timeout=100)
        try:
            assert await take(kv.scan(filter=FILTER)) is None
            held = await call(kv.lock, "a", ttl=600)
            await call(held.release)
        finally:
            await call(kv.close)

    servers = [serve(respond), serve(respond)]
    for server in servers:
        server.ring = answer(kv_pb2.GetRingResponse())

    for kind in (Client, AsyncClient):
        asyncio.run(scenario(kind))

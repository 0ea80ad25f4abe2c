"""Faults of the process and of the network, after which a client must stay usable."""

import asyncio
import gc
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

import freezegun
import pytest
import time_machine
from fake import Fake, Relay, answer
from test_connections import PEM
from test_frozen import call
from test_security import secured

from kvstore import AsyncClient, Client, DeadlineExceeded, KvError, OutcomeUnknown, Unavailable
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
both_clients = pytest.mark.parametrize("kind", [Client, AsyncClient])


@pytest.fixture
def relay(endpoints: str) -> Iterator[Relay]:
    with closing(Relay(endpoints)) as relay:
        yield relay


def run(program: str, *arguments: str) -> None:
    done = subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


@both_clients
def test_oversized_put_fails_alone(kind: Any, endpoints: str, key: str) -> None:
    async def scenario() -> None:
        kv = kind(endpoints, timeout=30)
        neighbors = [call(kv.put, key, number) for number in range(20)]
        large, *rest = await asyncio.gather(
            call(kv.put_raw, key, bytes(20_000_000)), *neighbors, return_exceptions=True
        )
        assert isinstance(large, KvError)
        assert {type(each) for each in rest} == {int}
        assert await call(kv.get, key)
        await call(kv.close)

    asyncio.run(scenario())


@both_clients
@pytest.mark.parametrize(("size", "count"), [(15_000, 600), (900_000, 30)], ids=["stream", "unary"])
def test_timed_out_values_are_freed(kind: Any, relay: Relay, key: str, size: int, count: int) -> None:
    async def put(kv: Any) -> None:
        # If the puts take long, the client replaces the silent connection, and later puts find none.
        with pytest.raises((OutcomeUnknown, Unavailable)):
            await call(kv.put_raw, key, bytes(size), timeout=0.1)

    async def scenario() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(100))
        kv = kind(relay.endpoint, route=False, timeout=30)
        await call(kv.get, key)
        relay.frozen = True
        gc.disable()  # Large values are few objects, so they would not trigger a collection.
        tracemalloc.start()
        try:
            await asyncio.gather(*(put(kv) for _ in range(count)))
            async with asyncio.timeout(5):
                while tracemalloc.get_traced_memory()[0] > size * count / 4:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        finally:
            tracemalloc.stop()
            gc.enable()

        relay.frozen = False
        relay.cut()
        await call(kv.put, key, 1)
        await call(kv.close)

    asyncio.run(scenario())


@pytest.mark.parametrize("pipeline", ["stream", ""], ids=["stream", "unary"])
def test_signal_handler_that_raises_breaks_no_thread_and_no_fork(endpoints: str, key: str, pipeline: str) -> None:
    program = """
import os, random, signal, sys, threading, warnings
from concurrent.futures import ThreadPoolExecutor
from kvstore import Client

class TimeLimit(Exception):
    pass

def interrupt(_, frame):
    global is_armed
    if is_armed:
        is_armed = False
        raise TimeLimit

def work():
    while not stopped.is_set():
        kv.put(key, 1)

endpoint, key, pipeline = sys.argv[1:]
kv, stopped, is_armed = Client([endpoint, endpoint], pipeline=bool(pipeline), timeout=10), threading.Event(), False
sys.unraisablehook = lambda _: None
signal.signal(signal.SIGALRM, interrupt)
kv.put(key, 1)
with ThreadPoolExecutor(8) as pool:
    workers = [pool.submit(work) for _ in range(8)]
    for _ in range(1_500):
        try:
            is_armed = True
            signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 3e-4))
            while is_armed:
                kv.get(key)
        except TimeLimit:
            pass
    stopped.set()
    for worker in workers:
        worker.result()
    pool.submit(kv.put, key, 2).result()

warnings.simplefilter("ignore")
if (child := os.fork()) == 0:
    os._exit(kv.get(key).json())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
"""
    run("import os; os.environ['GRPC_VERBOSITY'] = 'ERROR'" + program, endpoints, key, pipeline)


def test_open_client_works_in_exit_handlers_and_does_not_delay_the_exit(endpoints: str, key: str) -> None:
    program = """
import atexit, sys
from kvstore import Client

class Owner:
    def __del__(self):
        self.client.close()

owner = Owner()
owner.client = Client(sys.argv[1])
owner.client.put(sys.argv[2], 1)
atexit.register(owner.client.put, sys.argv[2], 2)
"""
    run(program, endpoints, key)
    with Client(endpoints) as client:
        assert client.get(key).json() == 2


@pytest.mark.parametrize("pipeline", [True, False])
def test_hedges_fail_none_of_many_threads(relay: Relay, endpoints: str, key: str, pipeline: bool) -> None:
    def work(number: int) -> None:
        for step in range(10):
            relay.frozen |= (number, step) == (0, 5)
            kv.put(key, step)

    with Client([relay.endpoint, endpoints], route=False, pipeline=pipeline, timeout=30) as kv:
        kv.get(key)
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(work, range(32)))


@pytest.mark.parametrize(("scheme", "count"), [("http", 1), ("https", 1), ("https", 2)])
def test_first_call_survives_a_slow_handshake(
    open_client: Open, serve: Callable[..., Fake], scheme: str, count: int
) -> None:
    node = secured(serve) if scheme == "https" else serve(answer(kv_pb2.PutResponse(version=7)))
    with ExitStack() as stack:
        relays = [stack.enter_context(closing(Relay(node.endpoint.removeprefix("https://")))) for _ in range(count)]
        for relay in relays:
            relay.handshake_seconds = 1.5
        options = {"root_certificates": PEM} if scheme == "https" else {}
        client = open_client(*(f"{scheme}://{relay.endpoint}" for relay in relays), timeout=30, **options)
        assert client.put("a", 1) == 7


@both_clients
def test_first_call_survives_a_blocked_event_loop(kind: Any, endpoints: str, key: str) -> None:
    async def scenario() -> None:
        kv = kind(endpoints, timeout=30)
        first = asyncio.create_task(call(kv.put, key, 1))
        await asyncio.sleep(0)
        time.sleep(1.2)  # noqa: ASYNC251
        await first
        await call(kv.close)

    asyncio.run(scenario())


@pytest.mark.parametrize("pipeline", [True, False])
def test_second_call_replaces_a_forgotten_connection(open_client: Open, relay: Relay, key: str, pipeline: bool) -> None:
    client = open_client(relay.endpoint, route=False, pipeline=pipeline)
    version = client.put(key, 1)
    relay.forget()
    with pytest.raises(DeadlineExceeded):
        client.get(key, timeout=1.1)
    assert client.get(key).version == version


@pytest.mark.parametrize("date", ["2001-01-01", "2101-01-01"])
@pytest.mark.parametrize(
    "fake",
    [partial(freezegun.freeze_time, real_asyncio=True), partial(time_machine.travel, tick=False)],
    ids=["freezegun", "time-machine"],
)
def test_calls_and_deadlines_work_under_a_faked_clock(
    open_client: Open, relay: Relay, key: str, fake: Any, date: str
) -> None:
    with fake(date):
        client = open_client(relay.endpoint, route=False)
        version = client.put(key, 1)
        assert client.get(key).version == version
        assert [entry.key for entry in client.scan(prefix=key)] == [key]
        with closing(client.watch(keys=[key], state=True)) as changes:
            assert next(changes).version == version

        relay.frozen = True
        for read in (client.get, lambda key, timeout: client.batch_get([key], timeout=timeout)):
            with pytest.raises(DeadlineExceeded):
                read(key, timeout=0.1)


@both_clients
def test_new_token_opens_a_new_stream(kind: Any, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore._security.TOKEN_KEPT_SECONDS", 0.0)
    monkeypatch.setattr("kvstore._multiplex.HEADERS_SECONDS", 30)

    class Echo(Fake):
        def Multiplex(self, messages: Any, context: Any) -> Iterator[Any]:  # noqa: N802
            context.send_initial_metadata([("kvstore-sequences", "1")])
            response = kv_pb2.GetResponse(value=dict(context.invocation_metadata())["authorization"])
            for index, _ in enumerate(messages):
                result = kv_pb2.PipelinedResult(index=index, response=response.SerializeToString())
                yield kv_pb2.PipelineResponse(results=[result])

    async def scenario() -> None:
        (tmp_path / "token").write_text("first")
        kv = kind(f"http://{node.endpoint}", security=tmp_path, route=False)
        assert (await call(kv.get, "a")).text == "Bearer first"
        (tmp_path / "token").write_text("second")
        assert (await call(kv.get, "a")).text == "Bearer second"
        await call(kv.close)

    node = Echo()
    try:
        asyncio.run(scenario())
    finally:
        node.stop()

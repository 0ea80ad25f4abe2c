"""Tests both clients with more streams than a node allows on one connection."""

import asyncio
import gc
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, closing
from dataclasses import dataclass
from typing import Any
from urllib.request import urlopen

import pytest

from kvstore import AsyncClient, Client
from kvstore.testing import Server

Open = Callable[..., Any]


@dataclass
class Node:
    """A running node, and its limit of streams per connection."""

    endpoint: str
    http: str
    limit: int

    def connections(self) -> int:
        """Returns the number of open connections, except the one that reads the metrics."""
        with urlopen(f"{self.http}/actuator/prometheus") as response:
            lines = response.read().decode().splitlines()
        return sum(int(float(line.split()[-1])) for line in lines if line.startswith("kvstore_connections{")) - 1


@pytest.fixture
def node(request: pytest.FixtureRequest) -> Iterator[Node]:
    """Starts a node with the stream limit in the test's parameter."""
    with Server({"kvstore.http2.max-concurrent-streams": request.param}) as server:
        yield Node(server.endpoint, server.http, request.param)


@pytest.mark.parametrize("node", [1024, 100, 2], indirect=True)
def test_watches_beyond_the_limit_start_and_do_not_block_other_calls(open_client: Open, node: Node) -> None:
    client = open_client(node.endpoint)
    with ExitStack() as stack:
        count = node.limit + 76  # 1,100 at the default limit.
        watches = [stack.enter_context(closing(client.watch(keys=["a"], progress=True))) for _ in range(count)]
        assert all(next(watch).kind == "progress" for watch in watches)
        version = client.put("a", 1)
        assert client.get("a").version == version
        assert [entry.key for entry in client.scan()] == ["a"]
        for watch in watches:
            assert next(change for change in watch if change.kind == "put").version == version


@pytest.mark.parametrize("node", [100, 2], indirect=True)
def test_sessions_beyond_the_limit_start(node: Node) -> None:
    count = node.limit + 5
    with Client(node.endpoint) as client, ExitStack() as stack:
        sessions = [stack.enter_context(client.session()) for _ in range(count)]
        assert all(session.get("a").result(10) is None for session in sessions)
        assert client.get("a") is None

    async def with_asyncio() -> None:
        async with AsyncClient(node.endpoint) as client, AsyncExitStack() as stack:
            sessions = [await stack.enter_async_context(client.session()) for _ in range(count)]
            reads = asyncio.gather(*(session.get("a") for session in sessions))
            assert await asyncio.wait_for(reads, 10) == [None] * count
            assert await client.get("a") is None

    asyncio.run(with_asyncio())


@pytest.mark.parametrize("node", [100], indirect=True)
def test_stream_connections_are_reused_and_close_when_idle(
    open_client: Open, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore._channels.STREAM_IDLE_MS", 1_000)
    monkeypatch.setattr("kvstore._streams.STREAMS_PER_CHANNEL", 2)
    client = open_client(node.endpoint, route=False)
    client.put("a", 1)
    for _ in range(5):
        with closing(client.watch(progress=True)) as watch:
            assert next(watch).kind == "progress"
    assert node.connections() <= 2
    watches = [client.watch(progress=True) for _ in range(5)]
    assert all(next(watch).kind == "progress" for watch in watches)
    assert node.connections() == 4
    for watch in watches[1:]:
        watch.close()
    deadline = time.monotonic() + 20
    while node.connections() != 2:
        assert time.monotonic() < deadline, "the idle connections stay open"
        client.get("a")  # This also runs the event loop of an `AsyncClient`.
        gc.collect()  # Some versions of grpcio free a cancelled asyncio call only in a collection.
        time.sleep(0.05)
    client.put("a", 2)
    assert next(change for change in watches[0] if change.kind == "put").entry.text == "2"
    watches[0].close()


def test_an_interrupted_watch_does_not_crash_the_process(endpoints: str) -> None:
    program = """
import signal, sys, kvstore
signal.signal(signal.SIGALRM, signal.default_int_handler)
with kvstore.Client(sys.argv[1]) as client:
    try:
        for _ in client.watch(keys=["never-written"], progress=True):
            signal.setitimer(signal.ITIMER_REAL, 0.05)
    except KeyboardInterrupt:
        pass
    assert client.get("never-written") is None
    open_at_exit = client.watch(progress=True)
    next(open_at_exit)
"""
    ended = subprocess.run([sys.executable, "-c", program, endpoints], capture_output=True, text=True, timeout=30)
    assert (ended.returncode, ended.stderr) == (0, "")

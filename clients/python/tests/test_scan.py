"""Scans read one state of the store in pages. Tests with `open_client` run with both clients."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from fake import Act, Fake, answer, items, refuse

from kvstore import AsyncClient, Client, DeadlineExceeded, InvalidArgument, KvError, Unavailable, field
from kvstore.v1 import kv_pb2
from kvstore.v1.kv_pb2 import CONSISTENCY_LINEARIZABLE as LINEARIZABLE
from kvstore.v1.kv_pb2 import CONSISTENCY_SNAPSHOT as SNAPSHOT

Open = Callable[..., Any]
Serve = Callable[..., Fake]


@dataclass
class Clock:
    """A clock that is advanced manually."""

    now: float = 0.0


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Replaces the clock of a scan's renewals and deadline."""
    clock = Clock()
    monkeypatch.setattr("kvstore._scan.monotonic", lambda: clock.now)
    return clock


def page(keys: Iterable[str], token: str = "") -> Act:
    return answer(kv_pb2.RangeResponse(items=items(keys), next_page_token=token))


def keys_of(entries: Iterable[Any]) -> str:
    return "".join(entry.key for entry in entries)


def sent(server: Fake) -> list[tuple[int, str, int]]:
    """Returns the consistency, page token and limit of each request."""
    return [(request.consistency, request.page_token, request.limit) for request in server.requests]


@pytest.mark.parametrize(("walk", "sees_writes"), [("scan", False), ("range", True)])
def test_only_a_range_sees_writes_after_its_first_entry(
    open_client: Open, endpoints: str, key: str, walk: str, sees_writes: bool
) -> None:
    client = open_client(endpoints, timeout=30)
    before = {f"{key}/{number:04}": 1 for number in range(1_500)}
    client.batch_put(before)
    entries = getattr(client, walk)(prefix=key)
    first = next(entries)

    changes = {f"{key}/1400": 2, f"{key}/new": 2}
    client.batch_put(changes)
    assert {entry.key: entry.json() for entry in (first, *entries)} == (before | changes if sees_writes else before)


def test_a_node_accepts_renewals_of_a_limited_reverse_scan(
    open_client: Open, endpoints: str, key: str, clock: Clock
) -> None:
    client = open_client(endpoints, timeout=30)
    keys = [f"{key}/{number:04}" for number in range(1_100)]
    client.batch_put(dict.fromkeys(keys, 1))

    found = []
    for entry in client.scan(prefix=key, reverse=True, limit=1_050):
        found.append(entry.key)
        clock.now += 0.1
    assert found == keys[::-1][:1_050]


@pytest.mark.parametrize(("token", "limit"), [("", None), ("more", 2)])
def test_a_scan_of_one_page_takes_no_snapshot(open_client: Open, serve: Serve, token: str, limit: int | None) -> None:
    server = serve(page("ab", token))
    assert keys_of(open_client(server).scan(limit=limit)) == "ab"
    assert sent(server) == [(LINEARIZABLE, "", limit or 0)]


def test_a_longer_scan_restarts_in_a_snapshot(open_client: Open, serve: Serve) -> None:
    server = serve(page("xy", "discarded"), page("dc", "1"), page("", "2"), page("ba", "3"))
    tests = [field("/n", ">", 0)]
    scan = open_client(server).scan(
        prefix="p", start="a", end="z", limit=4, reverse=True, filter=iter(tests), fields=["/n"]
    )
    assert keys_of(scan) == "dcba"
    assert sent(server) == [(LINEARIZABLE, "", 4), (SNAPSHOT, "", 4), (SNAPSHOT, "1", 2), (SNAPSHOT, "2", 2)]
    for request in server.requests:
        assert (request.prefix, request.start_key, request.end_key, request.reverse) == ("p", "a", "z", True)
        assert (list(request.filter), list(request.fields)) == (tests, ["/n"])


@pytest.mark.parametrize("consistency", ["snapshot", "stale", "lease"])
def test_other_levels_apply_from_the_first_page(open_client: Open, serve: Serve, consistency: str) -> None:
    server = serve(page("ab", "1"), page("c"))
    assert keys_of(open_client(server).scan(consistency=consistency)) == "abc"
    level = kv_pb2.Consistency.Value(f"CONSISTENCY_{consistency.upper()}")
    assert sent(server) == [(level, "", 0), (level, "1", 0)]


def test_a_slow_reader_renews_the_snapshot(open_client: Open, serve: Serve, clock: Clock) -> None:
    server = serve(page("x", "discarded"), page("abcde", "1"), page("f", "2"), page("", "3"), page("gh"))
    scan = open_client(server).scan()
    for seconds, key, requests in [(0, "a", 2), (19, "b", 2), (1, "c", 3), (19, "d", 3), (1, "e", 4)]:
        clock.now += seconds
        assert (next(scan).key, len(server.requests)) == (key, requests)

    assert keys_of(scan) == "fgh"
    assert sent(server)[2:] == [(SNAPSHOT, "1", 1), (SNAPSHOT, "2", 1), (SNAPSHOT, "3", 0)]


@pytest.mark.parametrize(
    ("token", "options"),
    [
        ("", {"consistency": "snapshot"}),
        ("1", {"consistency": "snapshot", "limit": 3}),
        ("1", {"consistency": "stale"}),
    ],
    ids=["last page", "limit is buffered", "no snapshot"],
)
def test_no_needless_renewal(open_client: Open, serve: Serve, clock: Clock, token: str, options: Any) -> None:
    server = serve(page("abc", token))
    scan = open_client(server).scan(**options)
    for key in "abc":
        assert next(scan).key == key
        clock.now += 30
    scan.close()
    assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("code", "reason"),
    [("FAILED_PRECONDITION", "SNAPSHOT_GONE"), ("DATA_LOSS", "CORRUPTION"), ("INTERNAL", "INTERNAL")],
)
@pytest.mark.parametrize(("pause", "expected"), [(0, "ab"), (30, "a")], ids=["next page", "renewal"])
def test_a_permanent_error_ends_a_scan(
    open_client: Open, serve: Serve, clock: Clock, code: str, reason: str, pause: int, expected: str
) -> None:
    server = serve(page("x", "discarded"), page("ab", "1"), refuse(code, reason), page("c"))
    keys = ""
    with pytest.raises(KvError) as caught:
        for entry in open_client(server).scan():
            keys += entry.key
            clock.now += pause
    assert (keys, caught.value.reason, len(server.requests)) == (expected, reason, 3)


def test_leaving_the_loop_reads_no_further_page(open_client: Open, serve: Serve) -> None:
    server = serve(page("a", "1"))
    scan = open_client(server).scan(consistency="snapshot")
    assert not server.requests
    assert next(scan).key == "a"
    scan.close()
    assert len(server.requests) == 1


@pytest.mark.parametrize("walk", ["range", "scan"])
def test_asyncio_a_cancelled_task_gets_no_further_entry(serve: Serve, walk: str) -> None:
    server = serve(page(f"{number:03}" for number in range(1_000)))
    found = []

    async def work() -> None:
        async with AsyncClient(server.endpoint, route=False) as client:
            task: Any = asyncio.current_task()
            async for entry in getattr(client, walk)():
                found.append(entry.key)
                if len(found) == 3:
                    task.cancel()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(work())
    assert len(found) == 3


@pytest.mark.parametrize("walk", ["range", "scan"])
def test_asyncio_leaving_a_loop_and_the_client_at_once_is_quiet(
    serve: Serve, walk: str, caplog: pytest.LogCaptureFixture
) -> None:
    server = serve(page("abc"))

    async def story() -> None:
        async with AsyncClient(server.endpoint, route=False) as client:
            async for _ in getattr(client, walk)():
                break

    asyncio.run(story())
    # gRPC logs late events from event loops that earlier tests closed, in whichever loop is running.
    assert not [record for record in caplog.records if "PollerCompletionQueue" not in record.getMessage()]


@pytest.mark.parametrize("walk", ["range", "scan"])
def test_asyncio_a_timeout_ends_a_walk_within_a_page(serve: Serve, walk: str) -> None:
    page = kv_pb2.RangeResponse(items=[kv_pb2.Item(key=f"{number:03}") for number in range(1_000)])
    found = []

    async def work(client: AsyncClient) -> None:
        async for entry in getattr(client, walk)():
            found.append(entry.key)
            time.sleep(0.002)  # noqa: ASYNC251, a body that never waits for the loop

    async def story() -> None:
        async with AsyncClient(serve(answer(page)).endpoint, route=False) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(work(client), 0.1)

    asyncio.run(story())
    assert len(found) < 200


@pytest.mark.parametrize("walk", ["range", "scan"])
def test_closing_the_client_ends_a_walk(serve: Serve, walk: str) -> None:
    client = Client(serve(page("abc")).endpoint)
    entries = getattr(client, walk)()
    next(entries)
    client.close()
    with pytest.raises((RuntimeError, KvError)):
        next(entries)


def test_a_failed_page_is_retried_at_the_next_endpoint(open_client: Open, serve: Serve) -> None:
    first, second = serve(page("x", "discarded"), page("a", "1"), refuse("UNAVAILABLE")), serve(page("b"))
    assert keys_of(open_client(first, second).scan()) == "ab"
    assert sent(second) == [(SNAPSHOT, "1", 0)]


def test_a_refused_scan_is_not_repeated(open_client: Open, serve: Serve) -> None:
    server = serve(refuse("INVALID_ARGUMENT", "INVALID_RANGE"))
    with pytest.raises(InvalidArgument):
        list(open_client(server).scan())
    assert len(server.requests) == 1


def test_a_scan_whose_server_falls_silent_ends(open_client: Open, serve: Serve) -> None:
    released = threading.Event()
    server = serve(page("a", "1"), lambda request, context: released.wait(10) and kv_pb2.RangeResponse())
    scan = open_client(server, timeout=0.3).scan(consistency="snapshot")
    assert next(scan).key == "a"
    with pytest.raises(DeadlineExceeded):
        next(scan)
    released.set()


def test_a_reader_may_take_its_time(open_client: Open, serve: Serve) -> None:
    scan = open_client(serve(page("a", "1"), page("b")), timeout=0.2).scan(consistency="snapshot")
    assert next(scan).key == "a"
    time.sleep(0.5)
    assert keys_of(scan) == "b"


@pytest.mark.parametrize("keys", ["a", ""])
def test_the_timeout_ends_a_scan_that_makes_progress(open_client: Open, serve: Serve, keys: str) -> None:
    with pytest.raises(DeadlineExceeded):
        for _ in open_client(serve(page(keys, "more"))).scan(timeout=0.3):
            pass


def test_the_timeout_covers_all_pages_and_buffered_entries(open_client: Open, serve: Serve, clock: Clock) -> None:
    server = serve(page("a", "1"), page("bc"))
    scan = open_client(server).scan(consistency="stale", timeout=100)
    assert next(scan).key == "a"
    clock.now += 60
    assert next(scan).key == "b"
    assert server.times_left == pytest.approx([100, 40], abs=5)

    clock.now += 40
    with pytest.raises(DeadlineExceeded):
        next(scan)


def test_retries_end_at_the_deadline_of_the_scan(open_client: Open, serve: Serve) -> None:
    with pytest.raises(Unavailable):
        list(open_client(serve(page("a", "1"), refuse("UNAVAILABLE", retry_after=1.0))).scan(timeout=1.9))


@pytest.mark.usefixtures("no_waits")
def test_each_page_has_all_retries(open_client: Open, serve: Serve) -> None:
    server = serve(*[refuse("UNAVAILABLE")] * 10, page("a", "1"), refuse("UNAVAILABLE"))
    with pytest.raises(Unavailable):
        list(open_client(server).scan(consistency="snapshot"))
    assert len(server.requests) == 22


def test_a_scan_costs_less_than_ten_times_a_range(endpoints: str) -> None:
    with Client(endpoints) as client:
        client.batch_put({f"speed/{number}": number for number in range(5_000)}, ttl=60)

        def cost(walk: Callable[..., Iterator[Any]]) -> float:
            # Measures this process's CPU time, so that other processes do not affect the result.
            start = time.process_time()
            assert sum(1 for _ in walk(prefix="speed/")) == 5_000
            return time.process_time() - start

        ranged, scanned = (min(cost(walk) for _ in range(5)) for walk in (client.range, client.scan))
    assert scanned < 10 * ranged, f"range {ranged:.3f} s, scan {scanned:.3f} s"

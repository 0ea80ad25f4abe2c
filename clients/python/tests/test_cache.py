"""Prefix caches of both clients, on scripted watches and on a running server."""

import asyncio
import inspect
import queue
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from fake import Fake, fail, refuse, status

from kvstore import AsyncClient, Change, Client, DeadlineExceeded, Entry, KvError, PermissionDenied, field
from kvstore._mirror import CacheOptions, Mirror
from kvstore.v1 import kv_pb2

Serve = Callable[..., Fake]
TIMEOUT_SECONDS = 30


class Driver:
    """Opens clients of one kind. Their event loop has its own thread, so that caches update while a test waits."""

    def __init__(self, kind: type) -> None:
        self.kind = kind
        self.clients: list[Any] = []
        self.loop = asyncio.new_event_loop()

    def client(self, endpoints: str) -> Any:
        self.clients.append(self.kind(endpoints, route=False, timeout=TIMEOUT_SECONDS))
        return self.clients[-1]

    def __call__(self, result: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(result, self.loop).result() if inspect.iscoroutine(result) else result


@pytest.fixture(params=[Client, AsyncClient])
def run(request: pytest.FixtureRequest) -> Iterator[Driver]:
    driver = Driver(request.param)
    thread = threading.Thread(target=driver.loop.run_forever, daemon=True)
    thread.start()
    yield driver
    for client in driver.clients:
        driver(client.close())
    until(lambda: not following(driver))
    driver.loop.call_soon_threadsafe(driver.loop.stop)
    thread.join()
    driver.loop.close()


def following(driver: Driver) -> bool:
    names = [each.name for each in threading.enumerate()] + [each.get_name() for each in asyncio.all_tasks(driver.loop)]
    return "kvstore-cache" in names


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


class Feed:
    """A watch that sends what the test queues: a response, or the code of an error."""

    def __init__(self, keys: str, token: str = "") -> None:
        self.queue: queue.Queue[kv_pb2.WatchResponse | str] = queue.Queue()
        self.ended = threading.Event()
        self.send(keys, token)

    def send(self, keys: str, token: str = "", *, reset: bool = False) -> None:
        items = [kv_pb2.Item(key=key, version=1, value="1") for key in keys]
        events = [kv_pb2.Event(kind=kv_pb2.EVENT_KIND_PUT, item=item) for item in items]
        self.queue.put(kv_pb2.WatchResponse(events=events, token=token, reset=reset))

    def __call__(self, request: Any, context: Any) -> Iterator[kv_pb2.WatchResponse]:
        if not context.add_callback(self._end):
            self._end()
        while not isinstance(step := self.queue.get(), str):
            yield step
        fail(context, status(step))

    def _end(self) -> None:
        self.ended.set()
        self.queue.put("CANCELLED")


def keys(cache: Any) -> str:
    return "".join(entry.key for entry in cache.entries())


def test_cache_follows_a_filtered_prefix(run: Driver, endpoints: str) -> None:
    kv, prefix = run.client(endpoints), f"{uuid.uuid4()}/"
    run(kv.batch_put({prefix + "b": {"n": 1}, prefix + "a": {"n": 2}, prefix + "c": {"n": 0}, prefix[:-1]: {"n": 1}}))
    cache = run(kv.cache(prefix, filter=[field("/n", ">", 0)]))
    assert keys(cache).replace(prefix, "") == "ab"
    assert (len(cache), cache.get(prefix + "a").json(), cache.get(prefix + "c")) == (2, {"n": 2}, None)
    run(kv.batch_put({prefix + "a": {"n": 0}, prefix + "c": {"n": 3}}))
    run(kv.delete(prefix + "b"))
    until(lambda: keys(cache) == prefix + "c")
    with pytest.raises(ValueError, match="outside the cached prefix"):
        cache.get("c")


def test_old_state_is_served_until_a_reset_completes(run: Driver, serve: Serve) -> None:
    first, second = Feed("a", "t1"), Feed("c")
    server = serve(first, second)
    cache = run(run.client(server.endpoint).cache(""))
    loaded = time.monotonic()
    first.send("b", reset=True)
    first.queue.put("UNAVAILABLE")
    until(lambda: len(server.requests) == 2)
    assert keys(cache) == "a"
    resumed = time.monotonic()
    assert cache.age >= resumed - loaded
    second.send("d", "t2")
    until(lambda: keys(cache) != "a")
    assert keys(cache) == "cd"
    until(lambda: cache.age <= time.monotonic() - resumed)


def test_incomplete_state_times_out_and_ends_the_watch(run: Driver, serve: Serve) -> None:
    with pytest.raises(DeadlineExceeded, match="did not load"):
        run(run.client(serve(Feed("a")).endpoint).cache("", timeout=0.2))
    until(lambda: not following(run))


def test_final_error_fails_the_call_or_later_reads(run: Driver, serve: Serve) -> None:
    feed = Feed("a", "t1")
    kv = run.client(serve(refuse("PERMISSION_DENIED"), feed).endpoint)
    with pytest.raises(PermissionDenied):
        run(kv.cache(""))
    cache = run(kv.cache(""))
    feed.queue.put("PERMISSION_DENIED")
    with pytest.raises(PermissionDenied):
        until(lambda: not cache.get("a"))
    with pytest.raises(PermissionDenied):
        cache.entries()


@pytest.mark.parametrize(("option", "allowed", "needed"), [("max_keys", 2, 3), ("max_bytes", 4, 6)])
def test_exceeding_a_bound_is_final(run: Driver, serve: Serve, option: str, allowed: int, needed: int) -> None:
    feed = Feed("ab", "t1")
    kv = run.client(serve(feed).endpoint)
    with pytest.raises(ValueError, match=option):
        run(kv.cache("", **{option: 0}))
    cache = run(kv.cache("", **{option: allowed}))
    feed.send("c", "t2")
    with pytest.raises(KvError, match=f"CACHE_TOO_LARGE.*{option} of at least {needed}, but it is {allowed}"):
        # A reader can see all three keys just before the cache fails.
        until(lambda: len(cache) < 2)
    until(feed.ended.is_set)


def test_replaced_and_removed_entries_free_their_size() -> None:
    mirror = Mirror(CacheOptions("", (), max_keys=1, max_bytes=3, timeout=1))
    put = Change("put", "", "é", 1, Entry("é", 1, text="1"))
    for change in (put, put, Change("deleted", "", "x"), Change("expired", "", "é"), put, Change("reset", ""), put):
        mirror.apply(change)
    with pytest.raises(KvError, match="max_bytes of at least 4"):
        mirror.apply(Change("put", "", "é", 2, Entry("é", 2, raw=b"12")))


@pytest.mark.parametrize("closed", ["cache", "client"])
def test_close_fails_reads_and_ends_the_watch(run: Driver, serve: Serve, closed: str) -> None:
    feed = Feed("a", "t1")
    server = serve(feed)
    kv = run.client(server.endpoint)
    cache = run(kv.cache(""))
    run((cache if closed == "cache" else kv).close())
    with pytest.raises(RuntimeError, match=f"the {closed} is closed"):
        cache.get("a")
    until(lambda: feed.ended.is_set() and not following(run))
    assert len(server.requests) == 1
    run(cache.close())


@pytest.mark.parametrize("run", [AsyncClient], indirect=True)
def test_cancelled_load_ends_the_watch(run: Driver, serve: Serve) -> None:
    feed = Feed("a")
    server = serve(feed)
    loading = asyncio.run_coroutine_threadsafe(run.client(server.endpoint).cache(""), run.loop)
    until(lambda: server.requests)
    loading.cancel()
    until(feed.ended.is_set)


def test_callback_follows_each_applied_change(run, endpoints, key):
    kv = run.client(endpoints)
    calls = queue.Queue()

    def on_change(key, previous, current):
        calls.put([entry and entry.decode(int) for entry in (previous, current)])

    run(kv.put(key, 1))
    cache = run(kv.cache(key, filter=[field("", ">", 0)], on_change=on_change))
    for value in (2, 0, -1, 3):
        run(kv.put(key, value))
    run(kv.delete(key))

    assert [calls.get(timeout=TIMEOUT_SECONDS) for _ in range(4)] == [[1, 2], [2, None], [None, 3], [3, None]]
    assert cache.get(key) is None


def test_all_changes_up_to_a_token_are_applied_before_the_callback(run, serve):
    feed = Feed("a", "t1")
    calls = queue.Queue()
    client = run.client(serve(feed).endpoint)
    cache = run(client.cache("", on_change=lambda key, *_: calls.put((key, keys(cache)))))

    feed.send("b")
    feed.send("c", "t2")
    assert [calls.get(timeout=TIMEOUT_SECONDS) for _ in range(2)] == [("b", "abc"), ("c", "abc")]


def test_reset_reports_differences_until_the_callback_closes_the_cache(run, serve):
    feed = Feed("ab", "t1")
    calls = []

    def on_change(key, previous, current):
        calls.append((key, bool(previous), bool(current), keys(cache)))
        return cache.close() if key == "c" else None

    cache = run(run.client(serve(feed).endpoint).cache("", on_change=on_change))
    feed.send("bcd", "t2", reset=True)

    until(lambda: feed.ended.is_set() and not following(run))
    assert calls == [("a", True, False, "bcd"), ("c", False, True, "bcd")]


@pytest.mark.parametrize("on_change", [lambda *_: 1 / 0, lambda *update: (each for each in update)])
def test_failing_callback_is_final_and_logged(run, serve, caplog, on_change):
    feed = Feed("a", "t1")
    cache = run(run.client(serve(feed).endpoint).cache("", on_change=on_change))
    feed.send("b", "t2")

    with pytest.raises(RuntimeError, match="on_change failed for key 'b'"):
        until(lambda: len(cache) == 0)
    assert "has stopped" in caplog.text


def test_callback_that_cannot_run_is_rejected(endpoints):
    with Client(endpoints) as kv:
        for on_change in (asyncio.sleep, lambda *_: (yield), 1):
            with pytest.raises(TypeError, match=r"^on_change"):
                kv.cache("", on_change=on_change)

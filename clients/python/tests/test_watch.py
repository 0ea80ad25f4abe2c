"""The changes that watches deliver, how they resume, and how they end. Each test runs with both clients."""

import asyncio
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from typing import Any

import pytest
from fake import Act, Fake, Relay, fail, refuse, status

from kvstore import AsyncClient, Client, Entry, InvalidArgument, KvError, PermissionDenied, Unauthenticated, Unavailable
from kvstore._watch import DOUBLINGS_MAX, Watching
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]

KINDS = {"=": kv_pb2.EVENT_KIND_PUT, "-": kv_pb2.EVENT_KIND_DELETED, "~": kv_pb2.EVENT_KIND_EXPIRED}


@pytest.fixture(autouse=True)
def _no_waits(no_waits: None) -> None:
    """Reopens streams without delay."""


def message(events: str = "", token: str = "", *, reset: bool = False) -> kv_pb2.WatchResponse:
    """Builds a response from events written as `a=1 a~1 a-2`: key, event type, version."""
    made = [
        kv_pb2.Event(kind=KINDS[event[1]], item=kv_pb2.Item(key=event[0], version=int(event[2:]), value="1"))
        for event in events.split()
    ]
    return kv_pb2.WatchResponse(reset=reset, events=made, token=token)


def stream(*messages: kv_pb2.WatchResponse, then: str = "UNAVAILABLE", **options: Any) -> Act:
    """Sends `messages`, then fails with the code `then`. If `then` is empty, the stream ends normally."""

    def act(request: Any, context: Any) -> Iterator[kv_pb2.WatchResponse]:
        yield from messages
        if then:
            fail(context, status(then, **options))

    return act


END = refuse("PERMISSION_DENIED", "NOT_ALLOWED")


def told(changes: Any) -> list[str]:
    """Reads until the watch is rejected."""
    found = []
    with pytest.raises(PermissionDenied):
        for change in changes:
            sign = {"put": "=", "deleted": "-", "expired": "~"}.get(change.kind)
            found.append(f"{change.key}{sign}{change.version}" if sign else change.kind)
    return found


def test_watch_names_what_it_was_asked_for(open_client: Open, serve: Serve) -> None:
    server = serve(END)
    watch = open_client(server).watch
    assert told(watch(keys=["k"], prefix="p/", start="a", end="b", state=True, keys_only=True)) == []
    assert told(watch(prefix=["p/", "q/"], token="t0")) == []
    assert server.requests == [
        kv_pb2.WatchRequest(
            keys=["k"], prefixes=["p/"], start_key="a", end_key="b", state=True, keys_only=True, heartbeats=True
        ),
        kv_pb2.WatchRequest(prefixes=["p/", "q/"], token="t0", heartbeats=True),
    ]
    assert min(left or 0 for left in server.times_left) > 1e9, "a watch has no deadline"


def test_change_has_its_entry_and_a_token(open_client: Open, serve: Serve) -> None:
    server = serve(stream(message(token="t0"), message("a=1 b=2 a-3", "t1")))
    first, second, third = islice(open_client(server).watch(), 3)
    assert (first.kind, first.key, first.version, first.entry) == ("put", "a", 1, Entry("a", 1, text="1"))
    assert (third.kind, third.key, third.version, third.entry) == ("deleted", "a", 3, None)
    # Only the last change in a message carries that message's token.
    assert [each.token for each in (first, second, third)] == ["t0", "t0", "t1"]


@pytest.mark.parametrize("code", ["UNAVAILABLE", "DEADLINE_EXCEEDED", ""])
def test_broken_watch_goes_on_behind_its_token(open_client: Open, serve: Serve, code: str) -> None:
    first = serve(stream(message(token="t0"), message("a=1", "t1"), then=code), END)
    second = serve(stream(message("a=2", "t2")))
    assert told(open_client(first, second).watch(prefix="p")) == ["a=1", "a=2"]
    assert [request.token for request in (*first.requests, *second.requests)] == ["", "t2", "t1"]


def test_change_that_is_sent_again_is_told_once(open_client: Open, serve: Serve) -> None:
    server = serve(
        stream(message(token="t0"), message("a=1 b=2 b~2")), stream(message("a=1 b=2 b~2 a-3 b=4", "t1")), END
    )
    assert told(open_client(server).watch()) == ["a=1", "b=2", "b~2", "a-3", "b=4"]
    assert [request.token for request in server.requests] == ["", "t0", "t1"]


def test_state_that_broke_off_is_told_anew(open_client: Open, serve: Serve) -> None:
    server = serve(stream(message("a=1")), stream(message("b=2"), message("c=3", "t1")), END)
    assert told(open_client(server).watch(state=True)) == ["a=1", "reset", "b=2", "c=3"]
    assert [(request.state, request.token) for request in server.requests] == [(True, ""), (True, ""), (False, "t1")]


def test_reset_that_broke_off_is_told_anew(open_client: Open, serve: Serve) -> None:
    server = serve(stream(message("a=9", "t0"), message("b=2", reset=True)), stream(message("a=1", "t1")), END)
    assert told(open_client(server).watch()) == ["a=9", "reset", "b=2", "reset", "a=1"]
    assert [(request.state, request.token) for request in server.requests] == [(False, ""), (True, ""), (False, "t1")]


def test_progress_is_told_on_demand(open_client: Open, serve: Serve) -> None:
    server = serve(stream(message("a=1"), message(token="t1"), message("a=2", "t2")), END)
    assert told(open_client(server).watch(state=True, progress=True)) == ["a=1", "progress", "a=2", "progress"]


def test_mirror_follows_all_changes(open_client: Open, serve: Serve) -> None:
    server = serve(stream(message("a=1 b=2 c=3 a-4 b~2", "t1"), message("d=1 e=1", "t2", reset=True)), END)
    mirror: dict[str, Entry] = {}
    seen = []
    with pytest.raises(PermissionDenied):
        for change in open_client(server).watch():
            change.apply_to(mirror)
            seen.append("".join(mirror))
    assert seen == ["a", "ab", "abc", "bc", "c", "", "d", "de"]


@pytest.mark.parametrize(
    ("code", "reason", "kind"),
    [
        ("INVALID_ARGUMENT", "INVALID_TOKEN", InvalidArgument),
        ("UNAUTHENTICATED", "UNAUTHENTICATED", Unauthenticated),
        ("FAILED_PRECONDITION", "NO_HISTORY", KvError),
    ],
)
def test_refusal_ends_a_watch(open_client: Open, serve: Serve, code: str, reason: str, kind: type[KvError]) -> None:
    server = serve(stream(message("a=1", "t1"), then=code, reason=reason))
    watch = iter(open_client(server).watch())
    assert next(watch).key == "a"
    with pytest.raises(kind, match=reason):
        next(watch)
    assert len(server.requests) == 1


def test_watch_without_any_node_ends_soon(open_client: Open) -> None:
    with pytest.raises(Unavailable, match="nothing was sent"):
        next(iter(open_client("127.0.0.1:1").watch()))


def test_begun_watch_outlasts_the_retries_of_a_call(open_client: Open, serve: Serve) -> None:
    server = serve(
        stream(message(token="t0")), *[refuse("UNAVAILABLE", "NO_LEADER")] * 30, stream(message("a=1", "t1"))
    )
    assert next(iter(open_client(server).watch())).key == "a"
    assert len(server.requests) == 32


def test_waits_between_streams_grow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore._retry.WAIT_FIRST_SECONDS", 0.05)
    watching = Watching((), None, None, None, None, False, False, False, jitter=lambda: 1.0)
    watching.begins(1)
    error = Unavailable("gone", "UNAVAILABLE")

    def waits(*messages: kv_pb2.WatchResponse) -> float:
        watching.request()
        for each in messages:
            list(watching.received(each))
        return watching.wait_after(error, 0)

    # A stream's first message arrives immediately, so it does not show that the stream is stable.
    assert [waits(message(token="t")) for _ in range(7)] == [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, 2.0]
    assert [waits() for _ in range(2 * DOUBLINGS_MAX)] == [2.0] * 2 * DOUBLINGS_MAX
    assert waits(message(token="t"), message(token="u")) == 0.05


@pytest.mark.parametrize("sent", [[], [message(), message(token="t0")]])
def test_watch_leaves_a_silent_node(
    open_client: Open, serve: Serve, monkeypatch: pytest.MonkeyPatch, sent: list[kv_pb2.WatchResponse]
) -> None:
    for module in ("_transport", "_aio_transport", "_watch"):
        monkeypatch.setattr(f"kvstore.{module}.SILENCE_SECONDS", 0.2)
    released = threading.Event()

    def silent(request: Any, context: Any) -> Iterator[kv_pb2.WatchResponse]:
        yield from sent
        released.wait(30)
        yield message("z=1", "t9")

    client = open_client(serve(silent), serve(stream(message("a=1", "t1"))))
    assert next(iter(client.watch())).key == "a"
    released.set()


def test_silence_limit_adapts_to_slow_links() -> None:
    watching = Watching((), None, None, None, None, False, False, False)

    def limit_after(*messages: kv_pb2.WatchResponse) -> float:
        watching.request()
        for each in messages:
            list(watching.received(each))
        return watching.silence

    assert limit_after(message(), message(token="t")) == 10
    watching.timed_out()
    assert limit_after(message(), message("a=1")) == 20
    assert limit_after(message(token="t")) == 10


def waiting(began: threading.Event, ended: threading.Event) -> Act:
    """Sends a token, then blocks until the client disconnects."""

    def act(request: Any, context: Any) -> Iterator[kv_pb2.WatchResponse]:
        context.add_callback(ended.set)
        yield message("a=1", "t0")
        began.set()
        ended.wait(10)

    return act


def test_leaving_the_loop_closes_the_watch(open_client: Open, serve: Serve) -> None:
    ended = threading.Event()
    for change in open_client(serve(waiting(threading.Event(), ended))).watch():
        assert change.key == "a"
        break
    assert ended.wait(5)


@pytest.mark.parametrize("when", ["waiting", "reconnecting", "in the loop"])
def test_closing_the_client_ends_a_watch_without_an_error(serve: Serve, when: str) -> None:
    def endpoint() -> str:
        if when == "reconnecting":
            return serve(stream(message("a=1", "t0")), refuse("UNAVAILABLE", "NO_LEADER")).endpoint
        return serve(waiting(threading.Event(), threading.Event())).endpoint

    client = Client(endpoint())
    watch = client.watch()
    assert next(watch).key == "a"
    closer = threading.Timer(0.05, client.close)
    closer.start()
    if when == "in the loop":
        closer.join()
    assert list(watch) == []
    with pytest.raises(RuntimeError, match="closed"):
        next(client.watch())

    async def with_asyncio() -> None:
        client = AsyncClient(endpoint())
        watch = client.watch()
        assert (await anext(watch)).key == "a"
        closer = asyncio.create_task(client.close())
        if when == "in the loop":
            await closer
        assert [change async for change in watch] == []
        await closer

    asyncio.run(with_asyncio())


def test_closing_the_client_ends_a_watch_that_has_not_started(serve: Serve) -> None:
    endpoint = serve(stream(message("a=1", "t0"))).endpoint
    with Client(endpoint) as client:
        watch = client.watch()
    assert list(watch) == []

    async def with_asyncio() -> None:
        async with AsyncClient(endpoint) as client:
            watch = client.watch()
        assert [change async for change in watch] == []

    asyncio.run(with_asyncio())


def test_asyncio_cancelling_the_task_ends_a_watch(serve: Serve) -> None:
    began, ended = threading.Event(), threading.Event()
    server = serve(waiting(began, ended))

    async def story() -> None:
        async with AsyncClient(server.endpoint) as client:

            async def follow() -> None:
                async for _ in client.watch():
                    pass

            task = asyncio.create_task(follow())
            assert await asyncio.to_thread(began.wait, 5)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(story())
    assert ended.wait(5)


def test_watch_on_a_node_survives_a_cut(open_client: Open, endpoints: str) -> None:
    prefix = f"watch/{uuid.uuid4()}/"
    with closing(Relay(endpoints.split(",")[0])) as relay, Client(endpoints) as writer:
        writer.put(prefix + "a", 1)
        watch = iter(open_client(relay.endpoint).watch(prefix=prefix, state=True, progress=True))
        last: dict[str, str] = {}

        def next_change() -> tuple[str, Any]:
            change = next(each for each in watch if each.kind != "progress")
            last["token"] = change.token
            return change.key.removeprefix(prefix), change.entry.json() if change.entry else change.kind

        assert next_change() == ("a", 1)
        assert next(watch).kind == "progress"
        writer.put(prefix + "a", 2)
        assert next_change() == ("a", 2)
        relay.cut()
        writer.put(prefix + "b", 3, ttl=1)
        writer.delete(prefix + "a")
        # The two may be in different shards, which have no common order.
        found = sorted((next_change(), next_change(), next_change()), key=lambda found: found[0])
        assert found == [("a", "deleted"), ("b", 3), ("b", "expired")]
        relay.cut()
        writer.put(prefix + "c", 4, ttl=60)
        assert next_change() == ("c", 4)

        again = open_client(endpoints).watch(prefix=prefix, token=last["token"])
        writer.put(prefix + "d", 5, ttl=60)
        assert next(each.key for each in again if each.key != prefix + "c") == prefix + "d"


@pytest.mark.parametrize(("saved", "token", "state"), [("t0", "t0", False), ("", "", True), (None, "", True)])
def test_resume_starts_with_the_state_only_without_a_token(
    open_client: Open, serve: Serve, saved: str | None, token: str, state: bool
) -> None:
    server = serve(stream(message("a=1", "t1")))
    kv = open_client(server)
    with closing(kv.watch(resume=saved)) as changes:
        next(changes)
    assert (server.requests[0].token, server.requests[0].state) == (token, state)

    with pytest.raises(ValueError, match="resume excludes token and state"):
        kv.watch(resume=saved, state=True)

"""Lease handles, locks and elections in both clients: faults on a scripted server, and contention on a real one."""

import asyncio
import inspect
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from fake import Act, Fake, answer, refuse

from kvstore import (
    AsyncClient,
    Change,
    Client,
    DeadlineExceeded,
    Entry,
    LeaseNotFound,
    LockLost,
    OutcomeUnknown,
    Unavailable,
)
from kvstore._locking import HolderTracker
from kvstore.v1 import kv_pb2

Serve = Callable[..., Fake]
Run = Callable[[str, Callable[[Any], Awaitable[None]]], None]
PATIENCE_SECONDS = 30
HELD = refuse("ABORTED", "VERSION_MISMATCH")
ACQUIRED = answer(kv_pb2.PutResponse(version=9))


async def call(method: Any, *arguments: Any, **options: Any) -> Any:
    """Calls a method of either client without blocking the event loop."""
    if inspect.iscoroutinefunction(method):
        return await method(*arguments, **options)
    return await asyncio.to_thread(method, *arguments, **options)


@pytest.fixture(params=[Client, AsyncClient])
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a scenario with a client for the given endpoints."""

    async def main(endpoints: str, scenario: Callable[[Any], Awaitable[None]]) -> None:
        kv = request.param(endpoints, route=False, timeout=PATIENCE_SECONDS)
        try:
            await asyncio.wait_for(scenario(kv), PATIENCE_SECONDS)
        finally:
            await call(kv.close)

    return lambda endpoints, scenario: asyncio.run(main(endpoints, scenario))


def lease_server(serve: Serve, **scripts: list[Act]) -> Fake:
    """Starts a server that grants leases 1, 2 and so on. Each method follows its script, and repeats the last step."""
    scripts = {
        "GrantLease": [lambda *_: kv_pb2.GrantLeaseResponse(id=len(sent(server, "GrantLease")))],
        "RenewLeases": [answer(kv_pb2.RenewLeasesResponse())],
        "RevokeLease": [answer(kv_pb2.RevokeLeaseResponse())],
        "Delete": [answer(kv_pb2.DeleteResponse())],
        "Watch": [refuse("PERMISSION_DENIED")],
        **scripts,
    }

    def dispatch(request: Any, context: Any) -> Any:
        script = scripts[type(request).__name__.removesuffix("Request")]
        return (script.pop(0) if len(script) > 1 else script[0])(request, context)

    server = serve(dispatch)
    server.ring = answer(kv_pb2.GetRingResponse())
    return server


def sent(server: Fake, method: str) -> list[Any]:
    return [request for request in server.requests if type(request).__name__ == f"{method}Request"]


def freeze(request: Any, context: Any) -> None:
    ended = threading.Event()
    if context.add_callback(ended.set):
        ended.wait(PATIENCE_SECONDS)


def state(*leases: int) -> Act:
    """A watch that reports the key with the given lease, or no key, and then stays silent."""

    def watch(request: Any, context: Any) -> Iterator[Any]:
        items = [kv_pb2.Item(key="a", version=5, lease=lease) for lease in leases]
        yield kv_pb2.WatchResponse(
            events=[kv_pb2.Event(kind=kv_pb2.EVENT_KIND_PUT, item=item) for item in items], token="t"
        )
        freeze(request, context)

    return watch


def test_lease_survives_a_frozen_node(run: Run, serve: Serve) -> None:
    frozen, healthy = lease_server(serve, RenewLeases=[freeze]), lease_server(serve)

    async def scenario(kv: Any) -> None:
        lease = await call(kv.lease, 3)
        assert not await call(lease.wait_lost, 3.1)
        await call(kv.close)
        assert lease.lost

    run(f"{frozen.endpoint},{healthy.endpoint}", scenario)
    assert sent(frozen, "RenewLeases")


def test_lease_is_lost_without_renewals(run: Run, serve: Serve) -> None:
    async def scenario(kv: Any) -> None:
        start = time.monotonic()
        lease = await call(kv.lease, 1)
        assert await call(lease.wait_lost)
        assert time.monotonic() - start >= 1
        with pytest.raises(LeaseNotFound):
            lease.check()

    run(lease_server(serve, RenewLeases=[freeze]).endpoint, scenario)


def test_deadline_counts_from_sending(run: Run, serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    clock: Any = SimpleNamespace(now=0)
    for module in ("_client", "_aio_client", "_keep_alive"):
        monkeypatch.setattr(f"kvstore.{module}.monotonic", lambda: clock.now)

    def slow(seconds: int, response: Any) -> Act:
        def respond(request: Any, context: Any) -> Any:
            clock.now += seconds
            return response

        return respond

    async def scenario(kv: Any) -> None:
        lease = await call(kv.lease, 600)
        # The renewal is sent at 200 s and returns at 250 s.
        while lease.time_left <= 400:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert lease.time_left == 550
        clock.now = 800
        assert lease.lost

    server = lease_server(
        serve,
        GrantLease=[slow(200, kv_pb2.GrantLeaseResponse(id=1))],
        RenewLeases=[slow(50, kv_pb2.RenewLeasesResponse())],
    )
    run(server.endpoint, scenario)


@pytest.mark.usefixtures("no_waits")
def test_unknown_outcome_revokes_the_lease(run: Run, serve: Serve) -> None:
    server = lease_server(serve, Put=[refuse("DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN")])

    async def scenario(kv: Any) -> None:
        with pytest.raises(OutcomeUnknown):
            await call(kv.try_lock, "a")
        assert not kv._leases

    run(server.endpoint, scenario)
    assert sent(server, "RevokeLease")[0].id == 1


def test_cancelled_acquisition_revokes_the_lease(serve: Serve) -> None:
    arrived = threading.Event()

    def put(request: Any, context: Any) -> None:
        arrived.set()
        freeze(request, context)

    async def scenario() -> None:
        async with AsyncClient(server.endpoint, route=False) as kv:
            task = asyncio.create_task(kv.lock("a"))
            assert await asyncio.to_thread(arrived.wait, PATIENCE_SECONDS)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert not kv._leases

    server = lease_server(serve, Put=[put])
    asyncio.run(scenario())
    assert sent(server, "RevokeLease")[0].id == 1


def test_waiter_times_out_without_polling(run: Run, serve: Serve) -> None:
    server = lease_server(serve, Put=[HELD], Watch=[state(77)])

    async def scenario(kv: Any) -> None:
        with pytest.raises(DeadlineExceeded):
            await call(kv.lock, "a", timeout=0.5)
        assert not kv._leases

    run(server.endpoint, scenario)
    assert len(sent(server, "Put")) <= 1


@pytest.mark.parametrize(
    ("first_put", "watch", "token", "lease"),
    [
        pytest.param(HELD, state(), 9, 1, id="released before the watch"),
        pytest.param(HELD, state(1), 5, 1, id="delayed attempt was applied"),
        pytest.param(refuse("NOT_FOUND", "LEASE_NOT_FOUND"), state(), 9, 2, id="lease has ended"),
    ],
)
def test_waiter_handles_races(run: Run, serve: Serve, first_put: Act, watch: Act, token: int, lease: int) -> None:
    server = lease_server(serve, Put=[first_put, ACQUIRED], Watch=[watch])

    async def scenario(kv: Any) -> None:
        lock = await call(kv.lock, "a")
        assert (lock.token, lock.lease.id) == (token, lease)

    run(server.endpoint, scenario)
    assert len({put.request_id for put in sent(server, "Put")}) == len(sent(server, "Put"))


def test_reset_reports_only_a_changed_holder() -> None:
    put, reset, progress = Change("put", "", "a", 5, Entry("a", 5)), Change("reset", ""), Change("progress", "t")
    tracker = HolderTracker("a")
    changes = [put, progress, reset, put, progress, reset, progress, progress]
    assert [tracker.holder for change in changes if tracker.update(change)] == [put.entry, None]


def test_contenders_exclude_each_other(run: Run, endpoints: str) -> None:
    name = secrets.token_hex(8)
    tokens: list[int] = []

    async def contend(kv: Any) -> None:
        for _ in range(5):
            lock = await call(kv.lock, name, ttl=60, timeout=3600)
            tokens.append(lock.token)
            assert await call(kv.try_lock, name) is None
            assert await call(kv.txn, when=[lock.guard])
            assert tokens[-1] == lock.token
            await call(lock.release)

    async def scenario(kv: Any) -> None:
        await asyncio.gather(*(contend(kv) for _ in range(4)))
        assert not kv._leases

    run(endpoints, scenario)
    assert tokens == sorted(set(tokens))


def test_revoked_leader_is_fenced_and_replaced(run: Run, endpoints: str) -> None:
    async def scenario(kv: Any) -> None:
        election = kv.election(secrets.token_hex(8))
        leaders = election.observe()

        async def observed() -> Any:
            leader = await (anext(leaders) if isinstance(kv, AsyncClient) else call(next, leaders))
            return leader and leader.json()

        assert await observed() is None
        first = await call(election.campaign, "n1", ttl=600)
        waiting = asyncio.create_task(call(election.campaign, "n2"))
        await call(kv.revoke_lease, first.lease.id)
        second = await waiting
        assert await call(first.lease.wait_lost)
        assert not await call(kv.txn, when=[first.guard])
        await call(first.resign)
        assert (await call(election.leader)).version == second.token
        await call(second.resign)
        await call(second.resign)
        assert [await observed() for _ in range(4)] == ["n1", None, "n2", None]
        await (leaders.aclose() if isinstance(kv, AsyncClient) else call(leaders.close))

    run(endpoints, scenario)


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("header", "ttl"), [("50", 50), ("3600", 3600), (None, 10), ("9", 10), ("3601", 10), ("5_0", 10), ("", 10)]
)
def test_default_ttl_comes_from_the_cluster(run: Run, serve: Serve, header: str | None, ttl: int) -> None:
    def ring(request: Any, context: Any) -> Any:
        context.send_initial_metadata([] if header is None else [("kvstore-lock-ttl", header)])
        return kv_pb2.GetRingResponse()

    async def scenario(kv: Any) -> None:
        await call(kv.lock, "a")
        await call(kv.try_lock, "a")
        await call(kv.election("a").campaign, 1)
        await call(kv.lock, "a", ttl=10)

    server = lease_server(serve, Put=[ACQUIRED])
    server.ring = ring
    run(server.endpoint, scenario)
    assert [grant.ttl for grant in sent(server, "GrantLease")] == [ttl, ttl, ttl, 10]


@pytest.mark.usefixtures("no_waits")
def test_first_grant_outlasts_an_election_but_not_a_stopped_cluster(run: Run, serve: Serve) -> None:
    election = [refuse("UNAVAILABLE", "UNAVAILABLE")] * 15
    server = lease_server(serve, GrantLease=[*election, answer(kv_pb2.GrantLeaseResponse(id=1))], Put=[ACQUIRED])

    async def scenario(kv: Any) -> None:
        await call(kv.lock, "a")

        server.stop()
        kv._endpoints.lock_ttl = 3600
        with pytest.raises(Unavailable):
            await call(kv.lock, "a")

    run(server.endpoint, scenario)


def test_deleted_key_is_no_loss_and_release_ends_the_watch(run: Run, serve: Serve) -> None:
    ended = threading.Event()

    def watch(request: Any, context: Any) -> Any:
        context.add_callback(ended.set)
        return state()(request, context)

    async def scenario(kv: Any) -> None:
        lock = await call(kv.lock, "a", ttl=600)
        await until(lambda: sent(server, "RenewLeases"))
        assert not await call(lock.lease.wait_lost, 0.2)

        await call(lock.release)
        await until(ended.is_set)

    server = lease_server(serve, Put=[ACQUIRED], Watch=[watch])
    run(server.endpoint, scenario)
    assert len(sent(server, "RenewLeases")) == 1


def test_denied_watch_keeps_the_lock(run: Run, serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(kv: Any) -> None:
        lock = await call(kv.lock, "a", ttl=600)
        await until(lambda: "cannot watch lock 'a'" in caplog.text)
        assert not lock.lease.lost

    caplog.set_level("INFO", "kvstore")
    run(lease_server(serve, Put=[ACQUIRED]).endpoint, scenario)


@pytest.mark.parametrize(("item", "warnings"), [({}, 1), ({"lease": 77}, 0), ({"ttl": 60}, 0)])
def test_waiter_warns_once_about_a_permanent_key(
    run: Run, serve: Serve, caplog: pytest.LogCaptureFixture, item: dict[str, Any], warnings: int
) -> None:
    def watch(request: Any, context: Any) -> Iterator[Any]:
        for version, kind in enumerate([kv_pb2.EVENT_KIND_PUT, kv_pb2.EVENT_KIND_DELETED], 1):
            event = kv_pb2.Event(kind=kind, item=kv_pb2.Item(key="a", version=version, **item))
            yield kv_pb2.WatchResponse(events=[event], token="t")

    run(lease_server(serve, Put=[HELD, HELD, ACQUIRED], Watch=[watch]).endpoint, lambda kv: call(kv.lock, "a"))
    assert caplog.text.count("the key has no lease") == warnings


def test_watching_holder_can_fork_and_exit(endpoints: str) -> None:
    program = """
import os, secrets, sys, kvstore
kv = kvstore.Client(sys.argv[1], timeout=30)
revoked, kept = (kv.lock(secrets.token_hex(8), ttl=600) for _ in range(2))
assert not kept.lease.wait_lost(0.3)
if os.fork() == 0:
    os._exit(0 if kv.revoke_lease(revoked.lease.id) else 1)
assert os.wait()[1] == 0
assert revoked.lease.wait_lost() and not kept.lease.lost
"""
    subprocess.run([sys.executable, "-c", program, endpoints], check=True, timeout=PATIENCE_SECONDS)


def test_exit_does_not_wait_for_a_stream_that_a_daemon_thread_has_locked(endpoints: str) -> None:
    program = """
import grpc, sys, threading
from kvstore._drain import _DrainedCall
channel = grpc.insecure_channel(sys.argv[1], [("SingleThreadedUnaryStream", 1)])
call = channel.unary_stream("/kvstore.v1.KvService/Watch")(b"")
proxy = _DrainedCall(call)

# Separate globals, so that the thread keeps only gRPC's call alive.
locked = threading.Event()
names = {"call": call, "locked": locked, "never": threading.Event()}
hold = "with call._state.condition: locked.set(); never.wait()"
threading.Thread(target=exec, args=(hold, names), daemon=True).start()
locked.wait()
"""
    address = endpoints.split(",", maxsplit=1)[0].removeprefix("http://")
    subprocess.run([sys.executable, "-c", program, address], check=True, timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize(("holder", "revoked"), [(1, [1, 1]), (77, [1])])
def test_waiter_revokes_only_its_own_abandoned_lease(run: Run, serve: Serve, holder: int, revoked: list[int]) -> None:
    def watch(request: Any, context: Any) -> Iterator[Any]:
        for version, kind in enumerate([kv_pb2.EVENT_KIND_PUT, kv_pb2.EVENT_KIND_DELETED], 1):
            event = kv_pb2.Event(kind=kind, item=kv_pb2.Item(key="a", version=version, lease=holder))
            yield kv_pb2.WatchResponse(events=[event], token="t")

    server = lease_server(
        serve,
        Put=[refuse("NOT_FOUND", "LEASE_NOT_FOUND"), HELD, ACQUIRED],
        RevokeLease=[refuse("INTERNAL", "INTERNAL"), answer(kv_pb2.RevokeLeaseResponse())],
        Watch=[watch],
    )
    run(server.endpoint, lambda kv: call(kv.lock, "a"))
    assert [request.id for request in sent(server, "RevokeLease")] == revoked


def test_waiter_keeps_one_queued_watch_and_skips_stale_releases(run: Run, serve: Serve) -> None:
    ended = threading.Event()

    def watch(request: Any, context: Any) -> Iterator[Any]:
        context.add_callback(ended.set)
        # The put after the release at 6 loses to version 9, so the release at 8 is stale.
        put, deleted = kv_pb2.EVENT_KIND_PUT, kv_pb2.EVENT_KIND_DELETED
        for kind, version in (put, 5), (deleted, 6), (put, 7), (deleted, 8), (deleted, 10):
            event = kv_pb2.Event(kind=kind, item=kv_pb2.Item(key="a", version=version, lease=77))
            yield kv_pb2.WatchResponse(events=[event], token="t")
        yield kv_pb2.WatchResponse(
            events=[kv_pb2.Event(kind=put, item=kv_pb2.Item(key="a", version=11, lease=1))], token="t"
        )
        ended.wait(PATIENCE_SECONDS)

    async def scenario(kv: Any) -> None:
        assert (await call(kv.lock, "a")).token == 11
        await until(ended.is_set)

    lost = [refuse("ABORTED", "VERSION_MISMATCH", actual=version) for version in ("5", "9", "11")]
    server = lease_server(serve, Put=lost, Watch=[watch, refuse("PERMISSION_DENIED")])
    run(server.endpoint, scenario)
    assert len(sent(server, "Put")) == 3
    assert sum(request.queued for request in sent(server, "Watch")) == 1


async def in_block(lock: Any, body: Callable[[], Awaitable[object]]) -> None:
    if hasattr(lock, "__aenter__"):
        async with lock:
            await body()
    else:
        with lock:
            await body()


def test_block_raises_if_the_lock_was_lost(run: Run, endpoints: str, key: str) -> None:
    async def scenario(kv: Any) -> None:
        async def evict() -> None:
            await call(kv.revoke_lease, lock.lease.id)

        async def evict_and_fail() -> None:
            await evict()
            raise LookupError

        async def evict_and_release() -> None:
            await evict()
            await call(lock.release)

        lock = await call(kv.lock, key)
        with pytest.raises(LockLost) as raised:
            await in_block(lock, evict)
        assert (raised.value.code, raised.value.reason, raised.value.metadata) == ("ABORTED", "LOCK_LOST", {"key": key})

        lock = await call(kv.lock, key)
        with pytest.raises(LookupError):
            await in_block(lock, evict_and_fail)
        lock = await call(kv.lock, key)
        await in_block(lock, evict_and_release)
        lock = await call(kv.election(key).campaign, 1)
        await in_block(lock, evict)

    run(endpoints, scenario)


@pytest.mark.parametrize("is_lost", [False, True])
def test_lease_decides_the_block_if_the_release_fails(run: Run, serve: Serve, is_lost: bool) -> None:
    async def scenario(kv: Any) -> None:
        lock = await call(kv.lock, "a", ttl=1 if is_lost else 600)
        with pytest.raises(LockLost) if is_lost else nullcontext():
            await in_block(lock, lambda: call(lock.lease.wait_lost, None if is_lost else 0))

    ended = answer(kv_pb2.RenewLeasesResponse(ended=[1]))
    server = lease_server(serve, Put=[ACQUIRED], Delete=[refuse("INTERNAL", "INTERNAL")], RenewLeases=[ended])
    run(server.endpoint, scenario)


def test_transaction_of_a_lock_needs_the_lock(run: Run, endpoints: str, key: str) -> None:
    async def scenario(kv: Any) -> None:
        def transact(function: Callable[[Any], object]) -> Any:
            async def function_async(t: Any) -> object:
                return function(t)

            return call(lock.transact, function_async if isinstance(kv, AsyncClient) else function)

        lock = await call(kv.lock, key)
        await transact(lambda t: t.add(key + "n"))
        await call(kv.revoke_lease, lock.lease.id)
        for function in (lambda t: t.add(key + "n")), (lambda t: None):
            with pytest.raises(LockLost, match=key):
                await transact(function)
        assert (await call(kv.get, key + "n")).json() == 1

    run(endpoints, scenario)

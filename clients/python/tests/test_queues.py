"""Queues and the worker loop of both clients, for what the conformance cases do not show."""

import asyncio
import threading
import time
from dataclasses import dataclass

import pytest
from fake import answer, refuse
from running import PATIENCE_SECONDS, Running, wait_until

from kvstore import AsyncClient, ClaimLost, Client, DecodeError, PermissionDenied, add, finish
from kvstore._hedging import may_hedge
from kvstore._queues import claim
from kvstore._retry import LongPollAttempts
from kvstore.errors import Unavailable
from kvstore.v1 import kv_pb2

both_clients = pytest.mark.parametrize("kind", [Client, AsyncClient])
CLAIMED = answer(kv_pb2.ClaimJobsResponse(jobs=[kv_pb2.Job(id="j", value="1", claim="c", deliveries=1)]))


@dataclass
class Mail:
    to: str


@pytest.fixture
def kv(endpoints):
    with Client(endpoints) as client:
        yield client


def counts(kv, queue):
    (info,) = kv.list_queues(queue)
    return {name: count for name in ("due", "claimed", "delayed", "dead") if (count := getattr(info, name))}


@both_clients
def test_handler_that_outlasts_the_ttl_keeps_its_job(kind, kv, endpoints, key):
    started, release = threading.Event(), threading.Event()

    def script(client, job):
        started.set()
        yield release.is_set
        yield client.txn(do=[add(key), finish(job)])

    kv.enqueue(key, 1, backoff=0)
    with Running(kind, endpoints, "work", key, script, ttl=2) as worker:
        assert started.wait(PATIENCE_SECONDS)
        # The stop also shows that claims are renewed until the last handler has ended.
        worker.stop.set()
        stolen = kv.claim_jobs(key, wait=4)
        release.set()
        worker.result()

    assert stolen == []
    assert (kv.get(key).json(), counts(kv, key)) == (1, {})


@both_clients
def test_lost_claim_cancels_the_handler_and_applies_no_effect(kind, kv, endpoints, key):
    jobs = []

    def script(client, job):
        jobs.append(job)
        worker.stop.set()
        # Only the cancellation ends an asyncio handler's wait.
        yield lambda: kind is Client and job.lost
        yield client.txn(do=[add(key), finish(job)])

    kv.enqueue(key, 1, backoff=3600)
    worker = Running(kind, endpoints, "work", key, script, ttl=3)
    with worker:
        wait_until(lambda: jobs)
        kv.fail_job(jobs[0], "taken away")
        worker.result()

    assert jobs[0].lost
    assert worker.cancelled.is_set() == (kind is AsyncClient)
    assert (kv.get(key), counts(kv, key)) == (None, {"delayed": 1})


@both_clients
def test_stop_waits_for_the_running_handlers_and_claims_no_more(kind, kv, endpoints, key):
    jobs, release = [], threading.Event()

    def script(client, job):
        jobs.append(job)
        yield release.is_set

    for number in range(4):
        kv.enqueue(key, number)
    with Running(kind, endpoints, "work", key, script, concurrency=3) as worker:
        wait_until(lambda: len(jobs) == 3)
        worker.stop.set()
        assert counts(kv, key) == {"claimed": 3, "due": 1}
        assert not worker.outcome.done()
        release.set()
        worker.result()

    assert counts(kv, key) == {"due": 1}


@both_clients
def test_handler_may_run_on_after_its_own_finish(kind, kv, endpoints, key, caplog):
    jobs = []

    def script(client, job):
        def effects(t):
            t.add(key)
            t.finish(job)

        async def effects_async(t):
            effects(t)

        worker.stop.set()
        yield client.transact(effects if kind is Client else effects_async)
        renewal_due = time.monotonic() + 1.5
        yield lambda: time.monotonic() > renewal_due
        jobs.append(job)

    kv.enqueue(key, 1)
    worker = Running(kind, endpoints, "work", key, script, ttl=3)
    with worker:
        worker.result()

    assert [job.lost for job in jobs] == [False]
    assert (kv.get(key).json(), caplog.messages) == (1, [])


def test_cancelling_the_loop_cancels_its_handlers(kv, endpoints, key):
    async def main():
        started, ended = asyncio.Event(), asyncio.Event()

        async def handle(job):
            started.set()
            try:
                await asyncio.Future()
            finally:
                ended.set()

        async with AsyncClient(endpoints) as client, asyncio.timeout(PATIENCE_SECONDS):
            loop = asyncio.create_task(client.work(key, handle))
            await started.wait()
            loop.cancel()
            await asyncio.wait([loop])
            assert loop.cancelled()
            assert ended.is_set()

    kv.enqueue(key, 1)
    asyncio.run(main())
    assert counts(kv, key) == {"claimed": 1}


def test_transaction_function_enqueues_and_finishes_typed_jobs(kv, key):
    kv.transact(lambda t: t.enqueue(key, Mail("ada")))
    (job,) = kv.claim_jobs(key, wait=10)
    assert job.decode(Mail) == Mail("ada")
    with pytest.raises(DecodeError):
        job.decode(int)

    def effects(t):
        t.add(key)
        t.finish(job)

    kv.transact(effects)
    with pytest.raises(ClaimLost):
        kv.transact(effects)
    assert kv.get(key).json() == 1


def test_empty_list_of_ids_retries_no_dead_letter(kv, key):
    kv.enqueue(key, 1)
    assert kv.fail_job(kv.claim_jobs(key, wait=10)[0], "bad", permanent=True)

    assert kv.retry_dead_jobs(key, ids=[]) == 0
    assert kv.retry_dead_jobs(key) == 1


@both_clients
def test_loop_outlasts_an_outage_and_ends_at_another_error(kind, serve, no_waits):
    outage = [refuse("UNAVAILABLE", "NO_LEADER")] * 12
    server = serve(*outage, refuse("DEADLINE_EXCEEDED"), refuse("PERMISSION_DENIED", "PERMISSION_DENIED"))

    with Running(kind, server.endpoint, "work", "q", lambda *_: None) as worker, pytest.raises(PermissionDenied):
        worker.result()
    assert len(server.requests) == 14


def test_claim_lost_decides_an_unknown_outcome(open_client, serve):
    server = serve(refuse("UNAVAILABLE", "OUTCOME_UNKNOWN"), refuse("ABORTED", "CLAIM_LOST"))
    with pytest.raises(ClaimLost):
        open_client(server).txn(do=[finish("c")])


def test_long_poll_adds_its_wait_to_the_timeout_and_is_not_hedged(open_client, serve):
    server = serve(refuse("UNAVAILABLE"), CLAIMED)
    assert [job.id for job in open_client(server, timeout=5).claim_jobs("q", wait=60)] == ["j"]
    assert all(60 < left < 66 for left in server.times_left)
    assert not may_hedge(claim("q", None, None, None))


def test_retry_of_a_long_poll_gets_the_whole_wait_again():
    attempts = LongPollAttempts(5, 30, endpoints=1)
    now = attempts._begun
    attempts._clock = lambda: now

    assert attempts.limit() == pytest.approx(35)
    now += 20
    attempts.wait_after(Unavailable("reset", "UNAVAILABLE"))
    assert attempts.limit() == pytest.approx(35)


def test_blocking_loop_rejects_an_async_handler_before_it_claims(serve):
    async def handle(job): ...

    server = serve(CLAIMED)
    with Client(server.endpoint) as client, pytest.raises(TypeError, match="plain function"):
        client.work("q", handle)
    assert not server.requests


def test_keyboard_interrupt_during_the_start_of_a_handler_waits_for_it(kv, key, monkeypatch):
    start = threading.Thread.start

    def interrupted_start(thread):
        start(thread)
        if thread.name == "kvstore-job":
            raise KeyboardInterrupt

    kv.enqueue(key, 1)
    monkeypatch.setattr(threading.Thread, "start", interrupted_start)
    with pytest.raises(KeyboardInterrupt):
        kv.work(key, lambda job: kv.claim_jobs(key, wait=1))
    assert counts(kv, key) == {}

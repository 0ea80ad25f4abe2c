"""The I/O of `AsyncClient`. Unlike `_transport`, it handles task cancellation and yields to the event loop."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, cast

import grpc
import grpc.aio

from kvstore._attempt import LoopAttempt, Superseded
from kvstore._channels import Stub
from kvstore._clock import grpc_timeout, monotonic
from kvstore._entry import Entry
from kvstore._fork import FORKS
from kvstore._hook import Trace
from kvstore._multiplex import SWEEP_SECONDS
from kvstore._multiplex_io import LoopStream, expire_on_time
from kvstore._operations import GET_RING, Operation, Pages
from kvstore._outcome import attempt_failed, error_of, unary_succeeded
from kvstore._pages import Walk
from kvstore._pipeline import PARSERS
from kvstore._retry import Attempts, LongPollAttempts
from kvstore._scan import Scan
from kvstore._watch import SILENCE_SECONDS, Change, Watching
from kvstore._watchdog import LoopWatchdog
from kvstore.errors import from_rpc, from_transport

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore._routing import Router
    from kvstore.v1.kv_pb2_grpc import KvServiceAsyncStub


#: The longest time that a range or scan may block the event loop while it yields the entries of a page.
TURN_SECONDS = 0.001


#: A gRPC client interceptor.
Interceptor = grpc.aio.ClientInterceptor


async def retry[T](router: Router[Any, Any], operation: Operation[T], timeout: float, trace: Trace) -> T:
    """Sends a call until it succeeds or the retry policy gives up."""
    if operation.wait is None:
        # Only GetRing is so cheap that a slow response suggests a frozen node.
        attempts = Attempts(timeout, endpoints=router.endpoint_count, failover=operation is GET_RING)
    else:
        attempts = LongPollAttempts(timeout, operation.wait, endpoints=router.endpoint_count)
    id_slot = router.request_ids.assign(operation.request) if operation.needs_id else None
    key = operation.key
    try:
        spread = router.begin_call(operation, attempts)
        while True:
            asked, stub, follower = router.target(key, spread)
            # Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
            limit = attempts.time_left() / 2 if follower else attempts.limit()
            attempt = LoopAttempt(stub, operation, limit, trace, asyncio.Future())
            hedger = router.hedger
            try:
                hedger.begin(attempt)
                reply = None
                if stub.pipeline.submit(attempt, operation.request, attempt.began_at, router):
                    if limit < SWEEP_SECONDS:
                        expire_on_time(attempt, attempt.began_at)
                    reply = await attempt.pending
                if type(reply) is bytes:
                    answer = PARSERS[attempt.method](reply)
                else:
                    answer, reply = await _unary(router, attempt) if reply is None else (None, reply)
            finally:
                hedger.end(attempt)

            if answer is None:
                answer = attempt.answer
            elif attempt.is_hedged:
                hedger.pause()
            if answer is not None:
                if id_slot is not None:
                    id_slot.release()
                return operation.decode(answer)

            error = error_of(router, attempt, reply)
            if (error.reason or error.code) == operation.missing:
                return operation.decode(None)
            await asyncio.sleep(attempt_failed(router, attempts, attempt, error, asked, follower))
            # After a follower, retry at the leader, and after the leader at the endpoints.
            key, spread = key if follower else None, False
    finally:
        router.end_call(attempts)


async def _unary(router: Router[Any, Any], attempt: LoopAttempt) -> tuple[Any, Exception | None]:
    """Sends an attempt as its own RPC. Returns the response or the failure."""
    router.check()
    if attempt.is_superseded():
        return None, Superseded()

    timeout = grpc_timeout(attempt.deadline - monotonic())
    method = getattr(attempt.stub, attempt.method)
    call = attempt.unary = method(attempt.operation.request, timeout=timeout, metadata=router.metadata(attempt.trace))
    cancels = _cancels()
    try:
        answer = await call
    except grpc.RpcError as failure:
        return None, failure
    except asyncio.CancelledError:
        # gRPC reports a call that a hedge or `close` has cancelled in the same way as a cancelled task.
        if _cancels() > cancels or not (attempt.is_superseded() or router.closed):
            raise
        return None, Superseded()

    unary_succeeded(router, attempt, await call.initial_metadata())
    return answer, None


async def items[T](client: AsyncClient, pages: Pages[T], timeout: float) -> AsyncGenerator[T]:
    """Yields the items of each page, and fetches pages on demand."""
    while not pages.finished:
        page = await client._run(pages.page(), timeout)
        turn = Turn()
        for item in page:
            client._endpoints.check()
            if turn.is_over():
                await asyncio.sleep(0)
                turn = Turn()
            yield item


async def scan(client: AsyncClient, walk: Walk[Any], timeout: float | None) -> AsyncGenerator[Entry]:
    """Yields the entries of a scan. `timeout` covers all of its pages."""
    state, turn = Scan(walk, timeout), Turn()
    while not state.finished:
        if turn.is_over():
            await asyncio.sleep(0)
            turn = Turn()

        client._endpoints.check()
        left = state.time_left()
        if (page := state.due_page()) is not None:
            state.add(await client._run(page, left))
        else:
            yield state.take()


async def watch(client: AsyncClient, watching: Watching) -> AsyncGenerator[Change]:
    """Yields the changes of a watch, and resumes its stream after a failure."""
    watching.begins(client._endpoints.endpoint_count, client._timeout)
    while True:
        timeout = watching.time_left()
        try:
            number, slot = client._stream_slot()
        except RuntimeError:
            if client._endpoints.closed:
                return
            raise
        watching.endpoint = number
        call = slot.stub.Watch(
            watching.request(), timeout=timeout and grpc_timeout(timeout), metadata=client._endpoints.headers
        )
        answers = aiter(call)
        with LoopWatchdog(SILENCE_SECONDS, call.cancel, first=watching.limit()) as watchdog:
            try:
                while True:
                    cancels = _cancels()
                    # Guard only the wait: an exception thrown in at the `yield` belongs to the consumer.
                    try:
                        answer = await anext(answers, None)
                    except grpc.RpcError as failure:
                        error = from_rpc(failure, write=False)
                        break
                    except asyncio.CancelledError:
                        # gRPC reports a cancelled call in the same way as a cancelled task.
                        if _cancels() > cancels or not (watchdog.barked or client._endpoints.closed):
                            raise
                        if client._endpoints.closed:
                            return
                        error = watching.timed_out()
                        break
                    if answer is None:
                        error = from_transport("the node has ended the watch", write=False)
                        break
                    watchdog.resting()
                    turn = Turn()
                    for change in watching.received(answer):
                        if turn.is_over():
                            await asyncio.sleep(0)
                            turn = Turn()
                        yield change
                    watchdog.waiting(watching.limit())
            finally:
                call.cancel()
                slot.release()
        # Raises first, because the caller's timeout is no reason to fail over.
        left = watching.time_left() or math.inf
        client._endpoints.failed(number, error)
        if client._endpoints.closed:
            return
        await asyncio.sleep(min(watching.wait_after(error, number), left))


async def close(router: Router[Any, Any], channels: list[grpc.aio.Channel]) -> None:
    """Ends a client's streams, and closes its channels."""
    loop = asyncio.get_running_loop()
    tasks = [cast(LoopStream, stream).task for stream in router.streams]
    if running := [task for task in tasks if task is not None and task.get_loop() is loop and task.cancel()]:
        await asyncio.wait(running)

    for channel in channels:
        await channel.close()
        FORKS.left(channel)


class Turn:
    """Tracks how long a task has run without yielding to the event loop, which delays cancellation and timeouts."""

    def __init__(self) -> None:
        self._end = monotonic() + TURN_SECONDS
        self._cancels = _cancels()

    def is_over(self) -> bool:
        """True if the task should yield: periodically, and immediately after it was cancelled."""
        return monotonic() >= self._end or _cancels() > self._cancels


def _cancels() -> int:
    """Returns the running task's cancellation count."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def new_stub(channel: grpc.aio.Channel) -> KvServiceAsyncStub:
    # The sync and async stubs are one class at run time, but two in the type stubs.
    return cast("KvServiceAsyncStub", Stub(channel))


def new_pipelining_stub(channel: grpc.aio.Channel) -> KvServiceAsyncStub:
    return cast("KvServiceAsyncStub", Stub(channel, LoopStream))

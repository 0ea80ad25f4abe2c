"""The I/O of `AsyncClient`. Unlike `_transport`, it handles task cancellation and yields to the event loop."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, cast

import grpc
import grpc.aio

from kvstore._channels import Stub
from kvstore._entry import Entry
from kvstore._fork import FORKS
from kvstore._hedging import Superseded, Wait
from kvstore._locking import advertised_ttl
from kvstore._operations import GET_RING, Operation, Pages
from kvstore._pages import Walk
from kvstore._pipeline import RESPONSES, LoopPipeline, PipelinedError, is_instrumented, response_of
from kvstore._retry import Attempts
from kvstore._scan import Scan
from kvstore._watch import SILENCE_SECONDS, Change, Watching
from kvstore._watchdog import LoopWatchdog
from kvstore.errors import DeadlineExceeded, from_rpc, from_transport, metadata_of

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore.v1.kv_pb2_grpc import KvServiceAsyncStub


#: The longest time that a range or scan may block the event loop while it yields the entries of a page.
TURN_SECONDS = 0.001


#: A gRPC client interceptor.
Interceptor = grpc.aio.ClientInterceptor


async def retry[T](client: AsyncClient, operation: Operation[T], timeout: float | None, spread: bool) -> T:
    """Sends a unary call until it succeeds or the retry policy gives up."""
    # Only GetRing is so cheap that a slow response suggests a frozen node.
    failover = operation is GET_RING
    attempts = Attempts(
        client._timeout if timeout is None else timeout, endpoints=len(client._endpoints), failover=failover
    )
    key = operation.key
    while True:
        asked, stub, follower = client._endpoints.target(key, spread)
        # After a follower, retry at the leader, and after the leader at the endpoints.
        key, spread = key if follower else None, False
        # Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
        limit = attempts.time_left() / 2 if follower else attempts.limit()
        hedger = client._endpoints.hedger
        wait = hedger.begin(stub, operation, limit)
        try:
            answer = await _attempt(client, wait, limit)
            if wait.is_hedged:
                hedger.pause()
            return operation.decode(answer)
        except Superseded:
            error = from_transport("the node did not respond in time", write=operation.write)
        except PipelinedError as failure:
            error = failure.error
        except grpc.RpcError as failure:
            client._endpoints.heard(*metadata_of(failure))
            error = from_rpc(failure, write=operation.write)
        except asyncio.CancelledError:
            # Closing the client makes its calls fail as if their tasks were cancelled.
            if not client._endpoints.closed:
                raise
            error = from_transport("the client was closed", write=operation.write)
        finally:
            hedger.end(wait)

        if wait.answer is not None:
            return operation.decode(wait.answer)
        if wait.is_hedged and operation.write:
            attempts.hedged_write()
        error = wait.error or error
        if (error.reason or error.code) == operation.missing:
            return operation.decode(None)
        client._endpoints.failed(asked, error)
        if client._endpoints.closed:
            raise error
        if not (follower and isinstance(error, DeadlineExceeded)):
            await asyncio.sleep(attempts.wait_after(error, asked))


async def _attempt(client: AsyncClient, wait: Wait, limit: float) -> Any:
    """Sends a call once: in a shared message if other calls are in flight, and otherwise as a unary RPC."""
    operation = wait.operation
    pipeline: LoopPipeline | None = wait.stub.pipeline if operation.method in RESPONSES else None
    if pipeline is None:
        return (await _unary(client, wait, limit))[0]

    pipeline.in_flight.append(None)
    try:
        if (request := pipeline.encode(operation)) is not None:
            deadline = time.monotonic() + limit
            wait.pending = pipeline.call(operation.method, request, deadline, client._endpoints)
            reply = await wait.pending
            if reply is not None:
                return response_of(reply, operation)
            client._endpoints.check()
            limit = deadline - time.monotonic()

        answer, metadata = await _unary(client, wait, limit)
        pipeline.observe(metadata)
        return answer
    finally:
        pipeline.in_flight.pop()


async def _unary(client: AsyncClient, wait: Wait, limit: float) -> tuple[Any, Any]:
    """Returns the response and its headers."""
    operation = wait.operation
    method = getattr(wait.stub, operation.method)
    call = wait.pending = method(operation.request, timeout=limit, metadata=client._endpoints.metadata())
    cancels = _cancels()
    try:
        answer = await call
    except asyncio.CancelledError:
        # gRPC reports a cancelled call in the same way as a cancelled task.
        if wait.is_superseded() and _cancels() == cancels:
            raise Superseded from None
        raise

    metadata = await call.initial_metadata()
    client._endpoints.heard(metadata)
    if operation is GET_RING:
        client._endpoints.lock_ttl = advertised_ttl(metadata)
    return answer, metadata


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
    watching.begins(len(client._endpoints), client._timeout)
    while True:
        timeout = watching.time_left()
        try:
            number, slot = client._stream_slot()
        except RuntimeError:
            if client._endpoints.closed:
                return
            raise
        watching.endpoint = number
        call = slot.stub.Watch(watching.request(), timeout=timeout, metadata=client._endpoints.headers)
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


async def close(channel: grpc.aio.Channel) -> None:
    """Closes a channel."""
    await channel.close()
    FORKS.left(channel)


class Turn:
    """Tracks how long a task has run without yielding to the event loop, which delays cancellation and timeouts."""

    def __init__(self) -> None:
        self._end = time.monotonic() + TURN_SECONDS
        self._cancels = _cancels()

    def is_over(self) -> bool:
        """True if the task should yield: periodically, and immediately after it was cancelled."""
        return time.monotonic() >= self._end or _cancels() > self._cancels


def _cancels() -> int:
    """Returns the running task's cancellation count."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def new_stub(channel: grpc.aio.Channel) -> KvServiceAsyncStub:
    # The sync and async stubs are one class at run time, but two in the type stubs.
    return cast("KvServiceAsyncStub", Stub(channel))


def new_pipelining_stub(channel: grpc.aio.Channel) -> KvServiceAsyncStub:
    return cast("KvServiceAsyncStub", Stub(channel, None if is_instrumented() else LoopPipeline(channel)))

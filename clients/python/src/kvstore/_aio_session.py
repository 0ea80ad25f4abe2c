"""Pipelined operations for asyncio: many in flight on one stream."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, Any

from kvstore._aio_session_operations import AsyncSessionOperations
from kvstore._hook import CallHook, HookScope, Trace
from kvstore._liveness import Liveness
from kvstore._loops import check_loop
from kvstore._multiplex import Reply
from kvstore._multiplex_io import LoopStream
from kvstore._operations import Operation
from kvstore._session_streams import SessionCall, SessionStreams
from kvstore._streams import Slot

if TYPE_CHECKING:
    from kvstore._routing import Router


class AsyncSession(AsyncSessionOperations):
    """A stream of pipelined operations. Use it as `async with client.session() as session:`.

    The methods mirror those of `AsyncClient`. When they run concurrently (tasks, `asyncio.gather`), at most `window`
    operations are in flight, and the rest wait. Operations on the same key take effect in the order they were
    started. Nothing is retried: if the stream breaks, the session ends and all pending operations fail, writes with
    `OutcomeUnknown`. Leaving the block waits for all responses and raises the stream's error, if any.
    """

    def __init__(
        self,
        router: Router[Any, Any],
        endpoint: int,
        slot: Slot[Any],
        window: int,
        timeout: float,
        hook: CallHook | None,
    ) -> None:
        """Use `AsyncClient.session` instead."""
        self._loop = asyncio.get_running_loop()
        self._window = asyncio.Semaphore(window)
        self._hook = hook
        self._streams = _Streams(router, endpoint, slot, timeout)

    async def __aenter__(self) -> AsyncSession:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            await self.close()
        else:
            self._streams.cancel()
            await self._streams.finished.wait()

    async def close(self) -> None:
        """Waits for all responses and closes the stream. Raises the stream's error, if any."""
        if not self._streams.finished.is_set():
            check_loop(self._loop, "session")
        self._streams.half_close()
        await self._streams.finished.wait()
        self._streams.check()

    async def _run[T](self, operation: Operation[T]) -> T:
        check_loop(self._loop, "session")
        if self._hook is None:
            return await self._send(operation, ())
        with HookScope(self._hook, operation.method) as trace:
            return await self._send(operation, trace)

    async def _send[T](self, operation: Operation[T], trace: Trace) -> T:
        await self._window.acquire()
        try:
            call = _FutureCall(operation, self._streams.router, trace, self._window)
            self._streams.add(call)
        except Exception:
            self._window.release()
            raise
        return call.result_of(await call.future)


class _FutureCall[T](SessionCall[T]):
    def __init__(
        self, operation: Operation[T], router: Router[Any, Any], trace: Trace, window: asyncio.Semaphore
    ) -> None:
        super().__init__(operation, router, trace)
        self._window = window
        self.future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()

    def finish(self, reply: Reply) -> None:
        # An operation keeps its place in the window until now, even if its caller has stopped waiting.
        self._window.release()
        if not self.future.done():
            self.future.set_result(reply)


class _Streams(SessionStreams[LoopStream]):
    def __init__(self, router: Router[Any, Any], endpoint: int, slot: Slot[Any], timeout: float) -> None:
        super().__init__(LoopStream, router, endpoint, slot, timeout)
        self.finished = asyncio.Event()
        self.open()

    def _monitor(self, stream: LoopStream, liveness: Liveness, stub: Any) -> None:
        assert stream.task is not None
        self.finished.clear()
        self.router.streams.add(stream)
        monitor = asyncio.create_task(liveness.monitor_async(stub), name="kvstore-liveness")
        stream.task.add_done_callback(lambda _: monitor.cancel())

    def _finished(self) -> None:
        self.finished.set()

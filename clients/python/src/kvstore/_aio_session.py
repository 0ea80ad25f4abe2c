"""Pipelined operations for asyncio: many in flight on one stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any

import grpc

from kvstore._aio_session_operations import AsyncSessionOperations
from kvstore._endpoints import Headers
from kvstore._liveness import PROBE_MAX_SECONDS, Liveness
from kvstore._loops import check_loop
from kvstore._operations import Operation
from kvstore._renewal import Handover
from kvstore._session import broken, lost, refusal, request, result
from kvstore._streams import Slot
from kvstore.errors import KvError
from kvstore.v1.kv_pb2 import SessionRequest, SessionResponse

if TYPE_CHECKING:
    from kvstore.v1.kv_pb2_grpc import KvServiceAsyncStub


class AsyncSession(AsyncSessionOperations):
    """A stream of pipelined operations. Use it as `async with client.session() as session:`.

    The methods mirror those of `AsyncClient`. When they run concurrently (tasks, `asyncio.gather`), at most `window`
    operations are in flight, and the rest wait. Operations on the same key take effect in the order they were
    started. Nothing is retried: if the stream breaks, the session ends and all pending operations fail, writes with
    `OutcomeUnknown`. Leaving the block waits for all responses and raises the stream's error, if any.
    """

    def __init__(
        self,
        stub: KvServiceAsyncStub,
        window: int,
        on_broken: Callable[[KvError], None],
        headers: Headers = (),
        on_ended: Callable[[], None] = lambda: None,
        timeout: float = PROBE_MAX_SECONDS,
        slot: Slot[Any] | None = None,
    ) -> None:
        self._on_broken = on_broken
        self._headers = headers
        self._timeout = timeout
        self._handover = Handover(slot)
        self._window = asyncio.Semaphore(window)
        self._outgoing: asyncio.Queue[SessionRequest | None] = asyncio.Queue()
        self._in_flight: dict[int, tuple[Operation[Any], asyncio.Future[Any]]] = {}
        self._started = 0
        self._closed = False
        self._broken: KvError | None = None
        self._open(stub, on_ended)
        self._start_reader()

    def _open(self, stub: KvServiceAsyncStub, on_ended: Callable[[], None]) -> None:
        """Opens a stream that sends the current queue."""
        self._call = stub.Session(self._requests(self._outgoing), metadata=self._headers)
        self._on_ended = on_ended

        self._liveness = Liveness(
            self._timeout, self._headers, lambda: bool(self._in_flight) or self._closed, self._call.cancel
        )
        self._monitor = asyncio.create_task(self._liveness.monitor_async(stub), name="kvstore-liveness")

    def _start_reader(self) -> None:
        self._reader = asyncio.create_task(self._read(), name="kvstore-session")

    async def __aenter__(self) -> AsyncSession:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            await self.close()
        else:
            self._handover.slot = None
            self._half_close()
            self._call.cancel()
            await self._reader

    async def close(self) -> None:
        """Waits for all responses and closes the stream. Raises the stream's error, if any."""
        if not self._reader.done():
            check_loop(self._reader.get_loop(), "session")
        self._half_close()
        await self._reader
        # The end of an idle stream with a replaced certificate is not an error.
        if self._broken is not None and not self._handover.is_due():
            raise self._broken

    async def _run[T](self, operation: Operation[T]) -> T:
        check_loop(self._reader.get_loop(), "session")
        await self._window.acquire()  # Released when the response arrives, even if the caller has stopped waiting.
        if not self._closed and self._handover.is_due():
            self._begin_handover()
        if why := refusal(self._closed, self._broken):
            self._window.release()
            raise why
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._started += 1
        self._in_flight[self._started] = (operation, future)
        self._outgoing.put_nowait(request(self._started, operation))
        return await future

    def _begin_handover(self) -> None:
        self._handover.last_sent = self._started
        self._outgoing.put_nowait(None)
        self._outgoing = asyncio.Queue()

        # The reader completes the handover, unless the stream has already ended.
        if self._broken is not None and self._handover.complete((), self._open):
            self._broken = None
            self._start_reader()

    def _half_close(self) -> None:
        self._closed = True
        self._outgoing.put_nowait(None)

    @staticmethod
    async def _requests(outgoing: asyncio.Queue[SessionRequest | None]) -> AsyncIterator[SessionRequest]:
        while (message := await outgoing.get()) is not None:
            yield message

    async def _read(self) -> None:
        while await self._read_stream():
            pass

    async def _read_stream(self) -> bool:
        """Delivers the responses of one stream. Returns true if another stream has replaced it."""
        failure: grpc.RpcError | str = "the server has ended the session early"
        try:
            async for answer in self._call:
                self._liveness.responded()
                self._settle(answer)
        except grpc.RpcError as error:
            failure = error
        except asyncio.CancelledError:
            failure = "the session was cancelled"
            self._handover.slot = None
        self._on_ended()
        self._monitor.cancel()
        if self._handover.complete(self._in_flight, self._open):
            return True

        failure = self._liveness.failure or failure
        left = list(self._in_flight.items())
        self._in_flight.clear()
        if isinstance(failure, grpc.RpcError) or self._liveness.failure or left or not self._closed:
            self._broken = broken(failure)
            self._on_broken(self._broken)
        self._outgoing.put_nowait(None)
        for number, (operation, future) in left:
            self._window.release()
            if not future.done():
                write = operation.write and self._handover.was_sent(number)
                future.set_exception(lost(failure, self._broken, write=write))
        return False

    def _settle(self, answer: SessionResponse) -> None:
        started = self._in_flight.pop(answer.id, None)
        if started is None:
            return  # Already completed.
        self._window.release()
        operation, future = started
        if future.done():
            return  # The caller has stopped waiting.
        try:
            future.set_result(result(operation, answer))
        except KvError as error:
            future.set_exception(error)

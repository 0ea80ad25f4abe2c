"""Runs a `Multiplex` stream in threads or in asyncio tasks.

Both start with an empty `contextvars` context, because the stream belongs to none of its callers.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from typing import Any

from kvstore._clock import monotonic
from kvstore._fork import FORKS
from kvstore._multiplex import SWEEP_SECONDS, TIMED_OUT, Call, Stream, StreamOwner
from kvstore._workers import spawn
from kvstore.v1.kv_pb2 import PipelineRequest

#: How long a fork waits for each of gRPC's threads to exit after its stream has ended.
JOIN_SECONDS = 0.5


class ThreadStream(Stream):
    """Has a thread that reads, and unless it is ordered, one that sweeps. A thread of gRPC sends."""

    def __init__(self, owner: StreamOwner, *, is_ordered: bool = False, awaits_headers: bool = False) -> None:
        super().__init__(owner, is_ordered=is_ordered, awaits_headers=awaits_headers)
        #: A binary semaphore. A `Condition` is written in Python, so a signal handler could leave it locked.
        self._wakeup = threading.Lock()
        self._call: Any = None
        self._is_cancelled = False
        self._grpc_threads: list[threading.Thread] = []
        self.ended = threading.Event()
        #: The id of the thread that finishes the calls.
        self.reader: int | None = None

    def start(self, rpc: Any, metadata: Any) -> None:
        """See `Stream`. Raises `RuntimeError` if the process can start no thread."""
        spawn(self._run_ordered if self._is_ordered else self._run_unordered, rpc, metadata)

    def cancel(self) -> None:
        """See `Stream`."""
        self._is_cancelled = True
        if (call := self._call) is not None:
            call.cancel()

    def _wake_sender(self) -> None:
        if self._wakeup.locked():
            self._wakeup.release()

    def _run_ordered(self, rpc: Any, metadata: Any) -> None:
        with FORKS:
            FORKS.stays(self)
        failure = self._read(rpc, metadata)
        FORKS.left(self)
        self.ended.set()
        self._owner.stream_ended(self, failure)

    def _run_unordered(self, rpc: Any, metadata: Any) -> None:
        with FORKS:
            FORKS.half_closes(self)
            failure = self._read(rpc, metadata)
            self.ended.set()
            self._owner.stream_ended(self, failure)
            if FORKS.is_forking:
                for thread in self._grpc_threads:
                    thread.join(JOIN_SECONDS)

    def _read(self, rpc: Any, metadata: Any) -> Exception | None:
        """Runs the RPC, and returns its error."""
        self.reader = threading.get_ident()
        try:
            if not self._is_ordered:
                spawn(self._sweep_until_ended)
            call = rpc(self._messages(), metadata=metadata)
            if not hasattr(call, "cancel"):
                return RuntimeError("an interceptor returned a stream that cannot be cancelled")
            self._call = call
            if self._is_cancelled:
                call.cancel()

            call.add_callback(self._note_grpc_thread)
            headers = call.initial_metadata()
            if headers or call.is_active():
                self._headers_received(headers)
            for message in call:
                self._message_received(message)
        except Exception as failure:
            self.cancel()
            return failure
        finally:
            self._call = None
        return None

    def _note_grpc_thread(self) -> None:
        if threading.get_ident() != self.reader:
            self._grpc_threads.append(threading.current_thread())

    def _messages(self) -> Iterator[PipelineRequest]:
        """gRPC asks for the next message when the transport has accepted the previous one."""
        self._note_grpc_thread()
        while True:
            if (message := self._take_message()) is not None:
                yield message
            elif self._is_drained():
                return
            else:
                self._wakeup.acquire()

    def _sweep_until_ended(self) -> None:
        while not self.ended.wait(SWEEP_SECONDS):
            self.sweep()


class LoopStream(Stream):
    """Has a task that reads and one that sends. Calls from one iteration of the event loop share a message."""

    def __init__(self, owner: StreamOwner, *, is_ordered: bool = False, awaits_headers: bool = False) -> None:
        super().__init__(owner, is_ordered=is_ordered, awaits_headers=awaits_headers)
        self._loop = asyncio.get_running_loop()
        self._wakeup: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        #: The gRPC call and the sending task, which end with the reading task.
        self._running: list[Any] = []
        self.task: asyncio.Task[Exception | None] | None = None

    def start(self, rpc: Any, metadata: Any) -> None:
        """See `Stream`."""
        self.task = self._loop.create_task(self._read(rpc, metadata), name="kvstore-stream", context=Context())
        # A callback also runs if the task is cancelled before its first step.
        self.task.add_done_callback(self._task_ended, context=Context())
        if not self._is_ordered:
            self._timer = self._loop.call_later(SWEEP_SECONDS, self._sweep_until_ended, context=Context())

    def cancel(self) -> None:
        """See `Stream`."""
        if self.task is not None:
            self.task.cancel()

    def _wake_sender(self) -> None:
        if (wakeup := self._wakeup) is not None:
            self._wakeup = None
            if not wakeup.done():
                wakeup.set_result(None)

    async def _read(self, rpc: Any, metadata: Any) -> Exception | None:
        """Runs the RPC, and returns its error."""
        try:
            call = rpc(metadata=metadata)
            self._running += (call, self._loop.create_task(self._send(call), name="kvstore-sender"))
            headers = await call.initial_metadata()
            if headers or not call.done():
                self._headers_received(headers)
            async for message in call:
                self._message_received(message)
        except Exception as failure:
            return failure
        return None

    def _task_ended(self, task: asyncio.Task[Exception | None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        while self._running:
            self._running.pop().cancel()
        self._owner.stream_ended(self, RuntimeError("the stream was cancelled") if task.cancelled() else task.result())

    async def _send(self, call: Any) -> None:
        write = _writer(call)
        # The reader reports why the RPC has ended.
        with suppress(Exception):
            await call.wait_for_connection()
            while True:
                if (message := self._take_message()) is not None:
                    await write(message)
                elif self._is_drained():
                    await call.done_writing()
                    return
                else:
                    self._wakeup = self._loop.create_future()
                    await self._wakeup

    def _sweep_until_ended(self) -> None:
        self._timer = self._loop.call_later(SWEEP_SECONDS, self._sweep_until_ended)
        self.sweep()
        now = monotonic()
        for call in (*self.queue, *self._sent.values()):
            if call.deadline - now < SWEEP_SECONDS:
                expire_on_time(call, now)


def expire_on_time(call: Call, now: float) -> None:
    """Gives a call whose deadline precedes the next sweep a timer. A timer for every call would be too costly."""
    asyncio.get_running_loop().call_later(call.deadline - now, call.finish, TIMED_OUT)


def _writer(call: Any) -> Callable[[PipelineRequest], Any]:
    """Returns the function that sends a message.

    If the node has just ended the RPC, `write` replaces the node's status with INTERNAL, which would make the outcome of
    a rejected write unknown. The private method below it keeps the status. An intercepted call does not have it.
    """
    send = getattr(getattr(call, "_cython_call", None), "send_serialized_message", None)
    return call.write if send is None else lambda message: send(message.SerializeToString())

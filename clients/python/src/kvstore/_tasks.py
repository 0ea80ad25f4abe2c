"""The concurrency of the worker loop and the consumer loop.

Each class has a version for asyncio and a version for threads with the same methods, so that the blocking loops can be
generated from the asyncio loops.
"""

import asyncio
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import copy_context
from typing import Any

from kvstore import _arguments as arguments
from kvstore import _deferred as deferred
from kvstore import _green as green

_NEEDS_ASYNC = "the handler of an AsyncClient must be an async function, without yield"


class LoopCall:
    """One call of an application's handler, in a task that can be cancelled without cancelling the caller."""

    def __init__(self) -> None:
        self._task: asyncio.Future[object] | None = None
        self._is_cancelled = False

    @staticmethod
    def check(handler: object) -> None:
        """Rejects a handler that could never succeed."""
        if not callable(handler):
            raise arguments.wrong_type("handler", "a function", handler)
        if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
            raise TypeError(_NEEDS_ASYNC)

    async def run[T](self, handler: Callable[[T], Awaitable[object]], argument: T) -> None:
        """Returns when the handler has returned or `cancel` has ended it. Raises the handler's error."""
        if self._is_cancelled:
            return
        body: Any = handler(argument)
        if not inspect.isawaitable(body):
            raise TypeError(_NEEDS_ASYNC)

        caller = asyncio.current_task()
        assert caller is not None
        cancels = caller.cancelling()
        self._task = asyncio.ensure_future(body)
        try:
            await self._task
        except asyncio.CancelledError as error:
            if caller.cancelling() > cancels:
                raise
            if not self._is_cancelled:
                raise RuntimeError("the handler was cancelled") from error
        except Exception as error:
            if caller.cancelling() > cancels:
                raise asyncio.CancelledError from error
            raise

        # A handler that suppresses its cancellation must not keep the caller running.
        if caller.cancelling() > cancels:
            raise asyncio.CancelledError

    def cancel(self) -> None:
        """Cancels the handler."""
        self._is_cancelled = True
        if self._task is not None:
            self._task.cancel()


class ThreadCall:
    """The blocking version of `LoopCall`, which runs the handler in the caller's thread."""

    def __init__(self) -> None:
        self._is_cancelled = False

    @staticmethod
    def check(handler: object) -> None:
        """See `LoopCall`."""
        green.check_background_stream("a worker or consumer loop")
        if not callable(handler):
            raise arguments.wrong_type("handler", "a function", handler)
        tests = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
        if any(test(handler) for test in tests):
            raise TypeError("the handler of a Client must be a plain function, without async or yield")

    def run[T](self, handler: Callable[[T], object], argument: T) -> None:
        """See `LoopCall`."""
        if not self._is_cancelled and deferred.is_deferred(result := handler(argument)):
            raise deferred.rejection("the handler", result)

    def cancel(self) -> None:
        """Keeps the handler from starting. A running thread cannot be cancelled."""
        self._is_cancelled = True


class LoopGroup:
    """Concurrent tasks. The block waits for them at its end, and cancels them if it is cancelled itself."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> LoopGroup:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None or issubclass(kind, Exception):
                await self.wait_for_capacity(1)
        finally:
            if cancelled := [task for task in self._tasks if task.cancel()]:
                await asyncio.wait(cancelled)

    def start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Starts a task."""
        self._tasks.add(asyncio.create_task(work(), name="kvstore-job"))

    async def wait_for_capacity(self, limit: int) -> int:
        """Waits until fewer than `limit` tasks are running, and returns the difference."""
        self._tasks = {task for task in self._tasks if not task.done()}
        while len(self._tasks) >= limit:
            _, self._tasks = await asyncio.wait(self._tasks, return_when=asyncio.FIRST_COMPLETED)
        return limit - len(self._tasks)


class ThreadGroup:
    """Concurrent threads. The block waits for them at its end, even after a `KeyboardInterrupt`."""

    def __init__(self) -> None:
        self._running: set[object] = set()
        #: Wakes the waiting thread. Unlike a condition, a queue stays usable if a signal handler interrupts a wait.
        self._exits: queue.SimpleQueue[None] = queue.SimpleQueue()

    def __enter__(self) -> ThreadGroup:
        return self

    def __exit__(self, *_: object) -> None:
        self.wait_for_capacity(1)

    def start(self, work: Callable[[], None]) -> None:
        """Starts a thread, in a copy of the caller's context."""

        def run() -> None:
            try:
                work()
            finally:
                self._running.discard(run)
                self._exits.put(None)

        thread = threading.Thread(target=run, name="kvstore-job", daemon=True, context=copy_context())
        self._running.add(run)
        try:
            thread.start()
        except RuntimeError:
            # The process has too many threads. A `KeyboardInterrupt` usually arrives when the thread is already running.
            self._running.discard(run)
            raise

    def wait_for_capacity(self, limit: int) -> int:
        """See `LoopGroup`."""
        while len(self._running) >= limit or not self._exits.empty():
            self._exits.get()
        return limit - len(self._running)


class LoopTimer:
    """Repeats an action until the end of the block. The action returns the seconds until its next run."""

    def __init__(self, delay: float, action: Callable[[], Awaitable[float]]) -> None:
        self._delay = delay
        self._action = action

    async def __aenter__(self) -> None:
        self._task = asyncio.create_task(self._repeat(), name="kvstore-claims")

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(self._delay)
            self._delay = await self._action()


class ThreadTimer:
    """The blocking version of `LoopTimer`, with its own thread."""

    def __init__(self, delay: float, action: Callable[[], float]) -> None:
        self._delay = delay
        self._action = action
        self._ended = threading.Event()

    def __enter__(self) -> None:
        threading.Thread(target=self._repeat, name="kvstore-claims", daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self._ended.set()

    def _repeat(self) -> None:
        while not self._ended.wait(self._delay):
            self._delay = self._action()

"""Runs the worker loop or the consumer loop of either client in a thread, so that one test covers both."""

import asyncio
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any

from client_steps import settled

from kvstore import AsyncClient, Client

PATIENCE_SECONDS = 30
POLL_SECONDS = 0.01

#: A handler for both clients. It receives the loop's client, and yields each call's result and each condition to wait for.
Script = Callable[[Any, Any], Generator[Any]]


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(POLL_SECONDS)


class Running:
    """Calls `method` of a new client. The end of the block stops the loop."""

    def __init__(self, kind: type, endpoints: str, method: str, name: str, script: Script, **options: Any) -> None:
        self.stop = threading.Event()
        #: Set when a handler is cancelled.
        self.cancelled = threading.Event()
        self.outcome: Future[None] = Future()
        self._script = script
        self._start = lambda kv, handler: getattr(kv, method)(name, handler, stop=self.stop, **options)
        self._thread = threading.Thread(target=self._run, args=(kind, endpoints), daemon=True)

    def __enter__(self) -> Running:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self._thread.join(PATIENCE_SECONDS)

    def result(self) -> None:
        """Waits for the loop to end, and raises its error."""
        self.outcome.result(PATIENCE_SECONDS)

    def _run(self, kind: type, endpoints: str) -> None:
        try:
            if kind is Client:
                self._run_blocking(endpoints)
            else:
                asyncio.run(self._run_async(endpoints))
        except BaseException as error:
            self.outcome.set_exception(error)
        else:
            self.outcome.set_result(None)

    def _run_blocking(self, endpoints: str) -> None:
        def handle(argument: Any) -> None:
            for step in self._script(kv, argument) or ():
                if callable(step):
                    wait_until(step)

        with Client(endpoints) as kv:
            self._start(kv, handle)

    async def _run_async(self, endpoints: str) -> None:
        async def handle(argument: Any) -> None:
            try:
                for step in self._script(kv, argument) or ():
                    async with asyncio.timeout(PATIENCE_SECONDS):
                        while callable(step) and not step():  # noqa: ASYNC110
                            await asyncio.sleep(POLL_SECONDS)
                    await settled(step)
            except asyncio.CancelledError:
                self.cancelled.set()
                raise

        async with AsyncClient(endpoints) as kv:
            await self._start(kv, handle)

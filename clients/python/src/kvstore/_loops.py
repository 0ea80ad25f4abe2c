"""Ties asyncio objects to their event loop.

On any other loop, a gRPC channel sends the request and then fails, and a wait for a task may never end.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import grpc.aio

from kvstore import _green as green
from kvstore._fork import FORKS

if TYPE_CHECKING:
    from kvstore._routing import LoopRouter
    from kvstore._streams import StreamPool

#: How long a loop that ends with an open client waits for gRPC to complete the cancelled calls. gRPC offers no way to
#: await them, and logs a harmless "Event loop is closed" in the next loop for each completion that arrives too late.
DRAIN_SECONDS = 0.02


def check_loop(owner: asyncio.AbstractEventLoop, name: str) -> None:
    """Raises unless `owner` is the running loop."""
    if owner is not asyncio.get_running_loop():
        state = "has ended" if owner.is_closed() else "is still open"
        raise RuntimeError(f"this {name} belongs to another event loop, which {state}; create one {name} for each loop")


class LoopBinding:
    """Binds a client to the loop of its first call, and to the next loop once that loop is closed."""

    def __init__(self, router: LoopRouter[Any], streams: StreamPool[grpc.aio.Channel, Any]) -> None:
        self._router = router
        self._streams = streams
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cleanup: asyncio.Task[None] | None = None
        self._shutdown_hook: AsyncGenerator[None] | None = None

    def enter(self) -> None:
        """Prepares the client for a call on the running loop, or raises."""
        loop = asyncio.get_running_loop()
        if loop is self._loop:
            return

        FORKS.check()
        self._router.check()
        if library := green.library():
            raise RuntimeError(f"AsyncClient needs a native thread, but {library} has patched threads; use Client")

        with self._lock:
            if self._loop is not None:
                if not self._loop.is_closed():
                    check_loop(self._loop, "AsyncClient")
                self._cleanup = loop.create_task(_close(self._router.detach() + self._streams.detach()))
            self._loop = loop

            self._shutdown_hook = _drain_at_shutdown()
            _advance(self._shutdown_hook)

    def close(self) -> None:
        """Removes the shutdown hook."""
        if self._shutdown_hook is not None and not self._shutdown_hook.ag_running:  # type: ignore[attr-defined]
            _advance(self._shutdown_hook)


async def _drain_at_shutdown() -> AsyncGenerator[None]:
    """Acts as a shutdown hook, because `asyncio.run` closes suspended generators after it has cancelled all tasks."""
    try:
        yield
    except GeneratorExit:
        await asyncio.sleep(DRAIN_SECONDS)


def _advance(hook: AsyncGenerator[None]) -> None:
    with suppress(StopIteration, StopAsyncIteration):
        hook.asend(None).send(None)


async def _close(channels: list[grpc.aio.Channel]) -> None:
    for channel in channels:
        await channel.close()
        FORKS.left(channel)

"""Cancels a stream that has stalled.

A deadline would also cancel a long but healthy stream, or one with a slow reader.
"""

import asyncio
import math
import threading
from collections.abc import Callable

from kvstore._clock import monotonic


class Watchdog:
    """Calls `end` when the time between `waiting` and `resting` exceeds the limit."""

    def __init__(self, timeout: float, end: Callable[[], object], *, first: float) -> None:
        """Starts the first wait, of `first` seconds.

        Later waits are limited by `timeout`, or by the time left until an overall deadline.
        """
        self._timeout, self._end = timeout, end
        #: True if it has ended the stream.
        self.barked = False
        self.waiting(first)

    def waiting(self, seconds: float) -> None:
        """Starts waiting for a response."""
        self._deadline = monotonic() + seconds

    def resting(self) -> None:
        """Stops waiting, because the response has arrived."""
        self._deadline = math.inf

    def _check(self) -> float | None:
        """Returns the seconds until the next check; `None` when there is none."""
        left = self._deadline - monotonic()
        if left > 0:
            return min(left, self._timeout)
        self.barked = True
        self._end()
        return None


class ThreadWatchdog(Watchdog):
    """A watchdog with its own thread, from `with` to the end of the block."""

    def __enter__(self) -> ThreadWatchdog:
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="kvstore-watchdog", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def _run(self) -> None:
        while (wait := self._check()) is not None and not self._stopped.wait(wait):
            pass


class LoopWatchdog(Watchdog):
    """A watchdog with a timer of the event loop, from `with` to the end of the block."""

    _timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> LoopWatchdog:
        self._tick()
        return self

    def __exit__(self, *_: object) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _tick(self) -> None:
        if (wait := self._check()) is not None:
            self._timer = asyncio.get_running_loop().call_later(wait, self._tick)

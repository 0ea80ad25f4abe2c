"""The threads in which the blocking client calls gRPC.

A caller's thread only waits for a queue. It can therefore abandon a call after a hedge, and an exception from a signal
handler cannot leave one of gRPC's locks held, which would block every thread that uses the channel.
"""

import _thread
import queue
import sys
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from kvstore import _green as green

#: A worker exits after this long without a job.
IDLE_SECONDS = 2.0


def spawn(work: Callable[..., object], *arguments: object) -> None:
    """Starts a daemon thread in one step, whereas a signal handler can interrupt `Thread.start` halfway."""
    _thread.start_new_thread(work, arguments)


class Workers:
    """A pool with a thread for each running job."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        #: One item for each worker that no job has claimed. Unlike a counter, a list needs no lock.
        self._idle: list[None] = []

    def run(self, job: Callable[[], None]) -> None:
        """Runs `job` in a copy of the caller's context, or in the caller's thread if no other thread can run it."""
        if sys.is_finalizing() or green.streams_block() or not self._claim_worker():
            job()
        else:
            self._jobs.put(partial(copy_context().run, job))

    def _claim_worker(self) -> bool:
        if self._take_idle():
            return True
        try:
            spawn(self._work)
        except RuntimeError:
            return False
        return True

    def _take_idle(self) -> bool:
        try:
            self._idle.pop()
        except IndexError:
            return False
        return True

    def _work(self) -> None:
        while True:
            try:
                self._jobs.get(timeout=IDLE_SECONDS)()
            except queue.Empty:
                if self._take_idle():
                    return
            else:
                self._idle.append(None)

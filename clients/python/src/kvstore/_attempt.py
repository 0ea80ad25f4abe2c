"""One attempt of a call, from when it is sent until its caller has a reply."""

import asyncio
import queue
import threading
from typing import Any

from kvstore._clock import monotonic
from kvstore._hook import Trace
from kvstore._multiplex import TIMED_OUT, Call
from kvstore._operations import Operation
from kvstore.errors import KvError


class Superseded(Exception):
    """The reply of an attempt whose hedge has a final result."""


class Attempt(Call):
    """The state that the transport and the hedger share."""

    #: True once a second node may have received the request.
    is_hedged = False
    #: The final result of a hedge.
    answer: Any = None
    error: KvError | None = None
    #: When the latest probe of the node ended. Infinite during a probe or a hedge.
    probed_at = 0.0
    #: What the caller waits for.
    pending: Any

    def __init__(self, stub: Any, operation: Operation[Any], limit: float, trace: Trace, pending: Any) -> None:
        self.stub = stub
        self.operation = operation
        self.method = operation.method
        self.trace = trace
        self.pending = pending
        self.began_at = now = monotonic()
        self.deadline = now + limit

    def is_superseded(self) -> bool:
        """True if a hedge has a final result."""
        return self.answer is not None or self.error is not None

    def supersede(self) -> None:
        """Makes the caller stop waiting."""
        self.finish(Superseded())


class LoopAttempt(Attempt):
    """An attempt whose `pending` is a future."""

    pending: asyncio.Future[Any]
    #: The gRPC call, if the attempt is unary.
    unary: Any = None

    def finish(self, reply: Any) -> None:
        """See `Call`."""
        if not self.pending.done():
            self.pending.set_result(reply)

    def is_done(self) -> bool:
        """See `Call`."""
        return self.pending.done()

    def supersede(self) -> None:
        """See `Attempt`."""
        super().supersede()
        if self.unary is not None:
            self.unary.cancel()


class ThreadAttempt(Attempt):
    """An attempt whose `pending` is a queue, which any thread can fill in one step."""

    pending: queue.SimpleQueue[Any]
    #: True if the caller has stopped waiting.
    is_abandoned = False

    def finish(self, reply: Any) -> None:
        """See `Call`."""
        self.pending.put(reply)

    def is_done(self) -> bool:
        """See `Call`."""
        return self.is_abandoned or not self.pending.empty()

    def wait(self) -> Any:
        """Returns the next reply."""
        try:
            return self.pending.get(timeout=min(max(self.deadline - monotonic(), 0), threading.TIMEOUT_MAX))
        except queue.Empty:
            return TIMED_OUT

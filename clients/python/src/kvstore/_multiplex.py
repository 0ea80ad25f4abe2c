"""One `Multiplex` stream: its queue, its messages and its lifetime. `_multiplex_io` does the I/O.

See "Pipelining" in clients/SPECIFICATION.md. A signal handler can raise at any point of a caller's thread, so callers
change a stream only in steps that each leave it consistent, and the stream's own threads do everything else.
"""

import math
import threading
from collections import deque
from typing import Any, Protocol

import grpc
from google.rpc.status_pb2 import Status

from kvstore._clock import monotonic
from kvstore._hook import Trace
from kvstore.v1.kv_pb2 import PipelineRequest, PipelineResponse

#: The limits of one message. A larger call of a session has a message of its own.
MESSAGE_CALLS_MAX, MESSAGE_BYTES_MAX = 128, 64 << 10
#: An unordered stream is half-closed after this long without a call, and at this age.
IDLE_SECONDS, AGE_SECONDS = 1.0, 10.0
#: How long calls wait for the response headers of the first stream to a node.
HEADERS_SECONDS = 1.0
#: The interval of an unordered stream's `sweep`.
SWEEP_SECONDS = 0.05
_TIMEOUT_MAX_SECONDS = (2**32 - 1) // 1000

TIMED_OUT = Status(code=grpc.StatusCode.DEADLINE_EXCEEDED.value[0], message="Deadline Exceeded")
NO_RESULT = Status(code=grpc.StatusCode.UNAVAILABLE.value[0], message="the stream ended without the call's result")

#: The encoded response, the call's or the stream's error, or `None` if the call was not started.
type Reply = bytes | Status | Exception | None


class Call:
    """A request on a stream. Subclasses pass the reply to the caller."""

    method: str
    #: The encoded request. It is dropped when it is sent.
    request = b""
    deadline = math.inf
    trace: Trace = ()

    def finish(self, reply: Reply) -> None:
        """Delivers the reply, unless the call is done."""
        raise NotImplementedError

    def is_done(self) -> bool:
        """True if nobody waits for the reply."""
        return False


class StreamOwner(Protocol):
    """Receives the events of a stream."""

    def headers_received(self, headers: dict[str, Any]) -> None:
        """Receives the response headers."""

    def message_received(self, epoch: int) -> None:
        """Notes a response message, before its results are delivered."""

    def stream_ended(self, stream: Stream, failure: Exception | None) -> None:
        """Must `abandon` the stream, and finish its remaining calls."""


class Stream:
    """The state of one RPC. Calls may be added before `start`."""

    def __init__(self, owner: StreamOwner, *, is_ordered: bool = False, awaits_headers: bool = False) -> None:
        self._owner = owner
        self._is_ordered = is_ordered
        #: While true, nothing is sent.
        self.awaits_headers = awaits_headers
        #: True while the awaited headers are overdue.
        self.is_late = False
        #: False if the response headers are missing or empty, as those of a rejected RPC are.
        self.has_headers = False
        self.has_results = False
        self.queue: deque[Call] = deque()
        self._sent: dict[int, Call] = {}
        self._next_index = 0
        self._opened_at = self._used_at = monotonic()
        #: The time after which no call was accepted.
        self._closed_at: float | None = None
        #: True if the client had half-closed the stream before it ended.
        self.was_closed = False
        self._is_ended = False
        # Reentrant, because a signal handler or a finalizer may make a call.
        self._lock = threading.RLock()

    def start(self, rpc: Any, metadata: Any) -> None:
        """Opens the RPC in the background."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Ends the RPC without waiting for results."""
        raise NotImplementedError

    def _wake_sender(self) -> None:
        """Makes the sender look at the queue. The caller must hold the lock."""
        raise NotImplementedError

    def add(self, call: Call | None, now: float) -> bool:
        """Queues a call, if one is given. Returns false if the stream accepts no more calls."""
        with self._lock:
            # The sweeps do not run while the process is suspended, or while the event loop is blocked.
            if self._closed_at is not None or self._is_expired(now):
                return False
            self._used_at = now
            if call is not None:
                self.queue.append(call)
                self._wake_sender()
            return True

    def _is_expired(self, now: float) -> bool:
        if self._is_ordered:
            return False
        return now - self._opened_at > AGE_SECONDS or (now - self._used_at > IDLE_SECONDS and not self.awaits_headers)

    def pending(self) -> int:
        """Returns the number of calls without a result."""
        with self._lock:
            return len(self.queue) + len(self._sent)

    def half_close(self) -> None:
        """Accepts no more calls. The stream ends when the earlier calls have their results."""
        with self._lock:
            if self._closed_at is None:
                self._closed_at = monotonic()
            self._wake_sender()

    def sweep(self) -> None:
        """Applies the time limits of an unordered stream, and drops the calls for which nobody waits."""
        now = monotonic()
        with self._lock:
            if self._is_expired(now):
                self.half_close()
            if self.awaits_headers and (self._closed_at is not None or now - self._opened_at > HEADERS_SECONDS):
                self.is_late |= self._closed_at is None
                while self.queue:
                    self.queue.popleft().finish(None)

            self.queue = deque(call for call in self.queue if _still_waits(call, now))
            self._sent = {index: call for index, call in self._sent.items() if _still_waits(call, now)}
            # A responsive node ends the stream by itself before the next sweep.
            is_overdue = self._closed_at is not None and now - self._closed_at >= SWEEP_SECONDS
            is_abandoned = is_overdue and not self.pending()
        if is_abandoned:
            self.cancel()

    def _take_message(self) -> PipelineRequest | None:
        """Moves calls from the queue to a message. Returns `None` if there is nothing to send now."""
        with self._lock:
            queue = self.queue
            if not queue or self.awaits_headers:
                return None

            message, now = PipelineRequest(), monotonic()
            add, sent, index = message.calls.add, self._sent, self._next_index
            count = size = 0
            while queue and count < MESSAGE_CALLS_MAX:
                call = queue[0]
                size += len(call.request)
                if size > MESSAGE_BYTES_MAX and count:
                    break
                queue.popleft()
                left = call.deadline - now
                if left <= 0 or call.is_done():
                    call.finish(TIMED_OUT)
                    continue

                encoded = add()
                encoded.method, encoded.request = call.method, call.request
                if left != math.inf:
                    encoded.timeout_ms = (int(1000 * left) or 1) if left < _TIMEOUT_MAX_SECONDS else 2**32 - 1
                for name, value in call.trace:
                    setattr(encoded, name, value)
                    size += len(value)
                call.request = b""
                sent[(index + count) & 0xFFFF_FFFF] = call
                count += 1

            self._next_index = index + count
            return message if count else None

    def _is_drained(self) -> bool:
        """True if the sender should half-close the RPC."""
        # A proxy that buffers requests would send the headers after a half-close, which would hide that it buffers.
        return self._is_ended or (self._closed_at is not None and not self.queue and not self.awaits_headers)

    def _headers_received(self, metadata: Any) -> None:
        headers = {name: value for name, value in metadata or ()}  # noqa: C416, because grpc.aio's class has `keys`
        with self._lock:
            self.has_headers = bool(headers)
            self.awaits_headers = self.is_late = False
            self._wake_sender()
        self._owner.headers_received(headers)

    def _message_received(self, message: PipelineResponse) -> None:
        self.has_results = True
        self._owner.message_received(message.epoch)
        with self._lock:
            pop = self._sent.pop
            results = [(pop(result.index, None), result.response or _other_reply(result)) for result in message.results]

        # A session's futures run the application's callbacks, so the lock is not held.
        for call, reply in results:
            if call is not None:
                call.finish(reply)

    def abandon(self) -> tuple[list[Call], list[Call]]:
        """Stops the sender. Returns the sent and the unsent calls that have no result."""
        with self._lock:
            self._is_ended, self.was_closed = True, self._closed_at is not None
            self.half_close()
            calls = list(self._sent.values()), list(self.queue)
            self._sent.clear()
            self.queue.clear()
        return calls


def _still_waits(call: Call, now: float) -> bool:
    if call.deadline <= now:
        call.finish(TIMED_OUT)
        return False
    return not call.is_done()


def _other_reply(result: Any) -> Reply:
    """Returns the reply of a result that has no response, or an empty one."""
    kind = result.WhichOneof("outcome")
    return {"response": b"", "status": result.status, "declined": None}.get(kind, NO_RESULT)

"""The streams of a session, for both clients: normally one, and a successor after each certificate renewal.

The node ends a stream when its certificate expires. After a renewal, the session therefore half-closes its stream, and
holds later operations back until all earlier operations have their responses. That preserves their order without a retry.
"""

from __future__ import annotations

import copy
import threading
from typing import TYPE_CHECKING, Any

import grpc

from kvstore._hook import Trace
from kvstore._liveness import Liveness
from kvstore._multiplex import NO_RESULT, Call, Reply, Stream
from kvstore._operations import Operation
from kvstore._pipeline import PARSERS, SEQUENCES_KEY
from kvstore._streams import Slot
from kvstore.errors import KvError, Unavailable, from_rpc, from_status, from_transport

if TYPE_CHECKING:
    from kvstore._routing import Router

ORDERED = ("kvstore-ordered", "1")


class SessionCall[T](Call):
    """An operation of a session."""

    def __init__(self, operation: Operation[T], router: Router[Any, Any], trace: Trace) -> None:
        self.operation = operation
        self._id_slot = router.request_ids.assign(operation.request) if operation.needs_id else None
        self.method = operation.method
        self.request = operation.request.SerializeToString()
        self.trace = trace

    def result_of(self, reply: Reply) -> T:
        """Decodes the reply, or raises its error."""
        operation = self.operation
        if isinstance(reply, bytes):
            if self._id_slot is not None:
                self._id_slot.release()
            return operation.decode(PARSERS[self.method](reply))
        if isinstance(reply, Exception):
            raise reply

        error = from_status(NO_RESULT if reply is None else reply, write=operation.write)
        if error.reason == operation.missing:
            return operation.decode(None)
        raise error


class SessionStreams[S: Stream]:
    """Sends a session's operations in order. Subclasses monitor the node, and wake the callers."""

    def __init__(
        self, stream_type: type[S], router: Router[Any, Any], endpoint: int, slot: Slot[Any], timeout: float
    ) -> None:
        self.router = router
        self.lock = threading.RLock()
        self._stream_type = stream_type
        self._endpoint = endpoint
        self._timeout = timeout
        self._slot = slot
        #: False if the session must not move to another stream, for example because it has lost operations.
        self._may_move = True
        #: During a handover, the stream that holds the later operations.
        self._successor: S | None = None
        self.is_closed = False
        self.broken: KvError | None = None

    def open(self) -> None:
        """Starts the first stream."""
        with self.lock:
            self._start(self._stream_type(self, is_ordered=True))

    def _monitor(self, stream: S, liveness: Liveness, stub: Any) -> None:
        """Runs `liveness` until `stream` ends."""
        raise NotImplementedError

    def _finished(self) -> None:
        """Runs after the last stream has ended, and all operations have their results."""

    def _start(self, stream: S) -> None:
        headers = self.router.headers
        self.stream = stream
        self._liveness = Liveness(self._timeout, headers, lambda: self.is_closed or self.pending() > 0, stream.cancel)
        stream.start(self._slot.stub.Multiplex, (*headers, ORDERED))
        self._monitor(stream, self._liveness, self._slot.stub)

    def pending(self) -> int:
        """Returns the number of operations without a result."""
        successor = self._successor
        return self.stream.pending() + (0 if successor is None else successor.pending())

    def add(self, call: Call) -> None:
        """Queues an operation, or raises if the session has ended."""
        with self.lock:
            if self.is_closed:
                raise RuntimeError("the session is closed")
            if self._successor is None and self._must_move():
                self._successor = self._stream_type(self, is_ordered=True)
                self.stream.half_close()

            is_queued = (self._successor or self.stream).add(call, 0.0)
            # The end of the stream completes a handover, unless the stream has already ended.
            if not is_queued or (self.broken is not None and not self._move()):
                cause = "its stream has ended" if self.broken is None else self.broken.message
                raise Unavailable(f"the session is broken, nothing was sent: {cause}", "UNAVAILABLE")

    def half_close(self) -> None:
        """Accepts no more operations."""
        with self.lock:
            self.is_closed = True
            (self._successor or self.stream).half_close()

    def cancel(self) -> None:
        """Ends the session without waiting for responses."""
        with self.lock:
            self._may_move = False
            self.half_close()
        self.stream.cancel()

    def check(self) -> None:
        """Raises the error of the ended stream, unless it was idle and had a replaced certificate."""
        if self.broken is not None and not self._must_move():
            raise self.broken

    def _must_move(self) -> bool:
        return self._may_move and self._slot.is_outdated()

    def _move(self) -> bool:
        """Starts the successor of an ended stream, if possible."""
        if self._successor is None or not self._may_move:
            return False
        try:
            self._slot = self._slot.successor()
            self._start(self._successor)
        except RuntimeError:  # The client was closed.
            self._may_move = False
            return False
        self._successor = self.broken = None
        return True

    def headers_received(self, headers: dict[str, Any]) -> None:
        """See `StreamOwner`."""
        self.router.request_ids.is_sequenced = SEQUENCES_KEY in headers

    def message_received(self, epoch: int) -> None:
        """See `StreamOwner`."""
        self._liveness.responded()

    def stream_ended(self, stream: Stream, failure: Exception | None) -> None:
        """See `StreamOwner`."""
        with self.lock:
            sent, unsent = stream.abandon()
            self._slot.release()
            self._may_move &= not (sent or unsent)
            if self._move():
                return
            if self._successor is not None:
                unsent += self._successor.abandon()[1]

            cause = self._liveness.failure or failure or "the server has ended the session early"
            broken = _error_of(cause, write=False)
            if failure is not None or sent or unsent or not self.is_closed:
                self.broken = broken
                self.router.failed(self._endpoint, broken)

        for calls, was_sent in ((sent, True), (unsent, False)):
            for call in calls:
                assert isinstance(call, SessionCall)
                # If the stream never connected, the session's error has the remedy.
                call.finish(
                    copy.copy(broken) if broken.unsent else _error_of(cause, write=was_sent and call.operation.write)
                )
        self._finished()


def _error_of(cause: Exception | str, *, write: bool) -> KvError:
    """Returns the error for an operation that was pending when its stream ended."""
    return from_rpc(cause, write=write) if isinstance(cause, grpc.RpcError) else from_transport(str(cause), write=write)

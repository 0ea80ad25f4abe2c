"""Automatic pipelining: decides whether a call to a node uses a stream, and replaces the node's stream when it is due.

See "Pipelining" in clients/SPECIFICATION.md.
"""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, Any

import grpc

from kvstore._clock import monotonic
from kvstore._multiplex import NO_RESULT, Call, Reply, Stream
from kvstore.errors import _may_be_transport, from_rpc
from kvstore.v1 import kv_pb2

if TYPE_CHECKING:
    from kvstore._endpoints import Headers
    from kvstore._routing import Router

#: The methods whose calls use the stream.
PIPELINED = frozenset({"Get", "Put", "Delete", "Patch", "Touch"})
#: The function that decodes each method's response.
PARSERS: dict[str, Any] = {
    method.name: getattr(kv_pb2, method.output_type.name).FromString
    for service in kv_pb2.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if hasattr(kv_pb2, method.output_type.name)
}
#: The response header with which a node offers sequenced request ids.
SEQUENCES_KEY = "kvstore-sequences"
#: A larger request has its own RPC.
CALL_BYTES_MAX = 16 << 10
#: How long calls stay unary after a node or a proxy has rejected the stream.
PAUSE_SECONDS = 10.0


class Pipeline:
    """The pipelining state of one channel."""

    def __init__(self, rpc: Any, stream_type: type[Stream] | None) -> None:
        """Without a `stream_type`, all calls are unary."""
        self._rpc = rpc
        self._stream_type = stream_type
        self._lock = threading.RLock()
        self._stream: Stream | None = None
        #: The client's headers when the stream was opened, which include its token.
        self._headers: Headers = ()
        self._router: Router[Any, Any] | None = None
        #: True if the node's streams are known to work, so that a new stream need not wait for its headers.
        self._is_proven = False
        #: True from when a stream's headers are overdue until some stream receives its headers.
        self._is_late = False
        self._paused_until = math.inf if stream_type is None else -math.inf
        #: The time of the channel's latest response, whether unary or not.
        self.heard_at: float | None = None

    def is_gathering(self) -> bool:
        """True if a call would join a message that is about to be sent."""
        stream = self._stream
        return stream is not None and bool(stream.queue) and not stream.awaits_headers

    def submit(self, call: Call, request: Any, now: float, router: Router[Any, Any]) -> bool:
        """Queues a call on the stream. Returns false if it must be sent as a unary RPC."""
        if call.method not in PIPELINED or now < self._paused_until:
            return False
        if len(encoded := request.SerializeToString()) > CALL_BYTES_MAX:
            return False
        call.request = encoded

        headers = router.headers
        with self._lock:
            if now < self._paused_until:
                return False
            stream = self._stream
            if stream is not None:
                self._is_late |= stream.is_late
                if self._headers == headers and stream.add(None if self._is_late else call, now):
                    return not self._is_late
                stream.half_close()
            return self._open(call, headers, router)

    def _open(self, call: Call, headers: Headers, router: Router[Any, Any]) -> bool:
        """Replaces the stream. Returns true if the new stream carries `call`."""
        assert self._stream_type is not None
        self._stream, self._headers, self._router = None, headers, router
        stream = self._stream_type(self, awaits_headers=not self._is_proven)
        is_queued = not self._is_late and stream.add(call, monotonic())
        try:
            stream.start(self._rpc, headers)
        except RuntimeError:  # The process has too many threads, or is exiting.
            return False

        # A stream is published only once it runs, in case a signal handler interrupts this method.
        self._stream = stream
        router.streams.add(stream)
        return is_queued

    def headers_received(self, headers: dict[str, Any]) -> None:
        """See `StreamOwner`."""
        assert self._router is not None
        self._router.request_ids.is_sequenced = SEQUENCES_KEY in headers
        with self._lock:
            self._is_proven, self._is_late = True, False

    def message_received(self, epoch: int) -> None:
        """See `StreamOwner`."""
        self.heard_at = monotonic()
        if epoch and self._router is not None:
            self._router.heard_epoch(str(epoch))

    def stream_ended(self, stream: Stream, failure: Exception | None) -> None:
        """See `StreamOwner`."""
        # The lock keeps a call from finding the stream ended before the pause has begun.
        with self._lock:
            sent, unsent = stream.abandon()
            reply, is_rejected = _outcome_of(stream, failure)
            if self._stream is stream:
                self._stream = None
            self._is_late |= stream.is_late and not self._is_proven
            if failure is not None and not stream.has_results and not stream.was_closed:
                self._is_proven = False
            if is_rejected and not stream.has_results:
                self._paused_until = monotonic() + PAUSE_SECONDS

        for call in sent:
            call.finish(reply)
        for call in unsent:
            call.finish(None)


def _outcome_of(stream: Stream, failure: Exception | None) -> tuple[Reply, bool]:
    """Returns the reply for the sent calls of an ended stream, and whether the stream was rejected."""
    if not isinstance(failure, grpc.RpcError):
        return NO_RESULT, failure is not None and stream.awaits_headers and not stream.was_closed

    error = from_rpc(failure, write=False)
    if error.reason:
        return None, True
    if not _may_be_transport(failure):
        # A proxy can reject only the whole RPC. After a result, the other calls may have started.
        return (NO_RESULT, False) if stream.has_results else (None, True)
    # gRPC reports some rejections by a proxy, such as HTTP 400, with the code of a transport error.
    return failure, not (stream.has_headers or error.unsent or stream.was_closed)

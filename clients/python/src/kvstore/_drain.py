"""Releases server streams that end early on a single-threaded channel.

On such a channel, only the reading thread consumes a call's events, and gRPC frees the call after its last event.
A cancelled call has no reader, so it would stay allocated and keep its connection open, even after the channel is
closed. grpcio has no public way to consume the remaining events, so this module uses two private attributes, and does
nothing if they are missing.
"""

import os
import sys
from typing import Any

import grpc

from kvstore._fork import FORKS


class DrainingInterceptor(grpc.UnaryStreamClientInterceptor):
    """Wraps each server stream in a `_DrainedCall`. It must be the last interceptor."""

    def intercept_unary_stream(self, continuation: Any, details: Any, request: Any) -> Any:
        """See `grpc.UnaryStreamClientInterceptor`."""
        return _DrainedCall(continuation(details, request))


class _DrainedCall:
    """A proxy for a call. When it is dropped, it cancels the call and consumes the remaining events."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._process = os.getpid()
        #: False after an exception such as KeyboardInterrupt in a read, because gRPC may have freed the call then.
        self._intact = True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def __iter__(self) -> _DrainedCall:
        return self

    def __next__(self) -> Any:
        try:
            return next(self._call)
        except StopIteration, grpc.RpcError:
            raise
        except BaseException:
            self._intact = False
            raise

    def __del__(self) -> None:
        # At exit, Python stops daemon threads even if they hold the call's lock, so draining could wait forever.
        if sys.is_finalizing():
            return

        # In a forked child, the call belongs to the parent.
        if self._intact and self._process == os.getpid():
            FORKS.run_unless_forking(self._drain)

    def _drain(self) -> None:
        self._call.cancel()
        consume = getattr(self._call, "_consume_next_event", None)
        state = getattr(self._call, "_state", None)
        while consume is not None and getattr(state, "due", None):
            consume()

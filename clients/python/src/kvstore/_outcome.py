"""Interprets the reply of an attempt, and informs the router. Both transports share this module, which does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import grpc

from kvstore._attempt import Attempt, Superseded
from kvstore._clock import monotonic
from kvstore._locking import advertised_ttl
from kvstore._operations import GET_RING
from kvstore._retry import Attempts
from kvstore.errors import DeadlineExceeded, KvError, from_rpc, from_status, from_transport, metadata_of

if TYPE_CHECKING:
    from kvstore._routing import Router

#: A timeout replaces a connection that has been silent for this long, because a gateway may have forgotten it.
SILENCE_SECONDS = 1.0


def unary_succeeded(router: Router[Any, Any], attempt: Attempt, headers: Any) -> None:
    """Processes the headers of a unary response."""
    attempt.stub.pipeline.heard_at = monotonic()
    router.heard(headers)
    if attempt.operation is GET_RING:
        router.lock_ttl = advertised_ttl(headers)


def error_of(router: Router[Any, Any], attempt: Attempt, reply: Any) -> KvError:
    """Returns the error of an attempt without a response. Raises any other exception, such as an interceptor's."""
    write = attempt.operation.write
    if isinstance(reply, grpc.RpcError):
        router.heard(*metadata_of(reply))
        error = from_rpc(reply, write=write)
    elif isinstance(reply, Superseded):
        error = from_transport("the client was closed" if router.closed else "the node did not respond", write=write)
    elif isinstance(reply, KvError):
        error = reply
    elif isinstance(reply, BaseException):
        raise reply
    else:
        error = from_status(reply, write=write)

    pipeline, now = attempt.stub.pipeline, monotonic()
    # A connection that has never responded is kept, because its handshake may need longer than the calls wait.
    is_silent = pipeline.heard_at is not None and pipeline.heard_at < min(attempt.began_at, now - SILENCE_SECONDS)
    if error.reason:
        pipeline.heard_at = now
    elif is_silent and error.code == "DEADLINE_EXCEEDED":
        router.reconnect(attempt.stub)
    return attempt.error or error


def attempt_failed(
    router: Router[Any, Any], attempts: Attempts, attempt: Attempt, error: KvError, asked: int | str, follower: bool
) -> float:
    """Returns the seconds to wait before the next attempt, or raises the call's final error."""
    if attempt.is_hedged and attempt.operation.write:
        attempts.hedged_write()
    router.failed(asked, error)
    if router.closed:
        raise error
    return 0.0 if follower and isinstance(error, DeadlineExceeded) else attempts.wait_after(error, asked)

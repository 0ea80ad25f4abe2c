"""The I/O of `Client`. Unlike `_aio_transport`, it delays forks during calls and reopens streams after a fork."""

from __future__ import annotations

import math
import time
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, cast

import grpc

from kvstore import _green as green
from kvstore._channels import Stub
from kvstore._entry import Entry
from kvstore._fork import FORKS
from kvstore._locking import advertised_ttl
from kvstore._operations import GET_RING, Operation, Pages
from kvstore._pages import Walk
from kvstore._pipeline import RESPONSES, PipelinedError, ThreadPipeline, is_instrumented, response_of
from kvstore._retry import Attempts
from kvstore._scan import Scan
from kvstore._watch import SILENCE_SECONDS, Change, Watching
from kvstore._watchdog import ThreadWatchdog
from kvstore.errors import DeadlineExceeded, KvError, from_rpc, from_transport, metadata_of
from kvstore.v1.kv_pb2_grpc import KvServiceStub

if TYPE_CHECKING:
    from kvstore._client import Client


#: A gRPC client interceptor.
Interceptor = grpc.UnaryUnaryClientInterceptor | grpc.UnaryStreamClientInterceptor | grpc.StreamStreamClientInterceptor


def new_stub(channel: grpc.Channel) -> KvServiceStub:
    return Stub(channel)


def new_pipelining_stub(channel: grpc.Channel) -> KvServiceStub:
    # Under gevent, each stream would occupy a thread of its pool.
    is_unary = is_instrumented() or green.is_cooperative()
    return Stub(channel, None if is_unary else ThreadPipeline(channel))


def retry[T](client: Client, operation: Operation[T], timeout: float | None, spread: bool) -> T:
    """Sends a unary call until it succeeds or the retry policy gives up."""
    # Only GetRing is so cheap that a slow response suggests a frozen node.
    failover = operation is GET_RING
    attempts = Attempts(
        client._timeout if timeout is None else timeout, endpoints=len(client._endpoints), failover=failover
    )
    key = operation.key
    while True:
        with FORKS:
            asked, stub, follower = client._endpoints.target(key, spread)
            # After a follower, retry at the leader, and after the leader at the endpoints.
            key, spread = key if follower else None, False
            # Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
            limit = attempts.time_left() / 2 if follower else attempts.limit()
            hedger = client._endpoints.hedger
            wait = hedger.begin(stub, operation, limit)
            try:
                answer = _attempt(client, stub, operation, limit)
                if wait.is_hedged:
                    hedger.pause()
                return operation.decode(answer)
            except PipelinedError as failure:
                error = failure.error
            except grpc.RpcError as failure:
                client._endpoints.heard(*metadata_of(failure))
                error = from_rpc(failure, write=operation.write)
            except ValueError as failure:
                if client._endpoints.closed:
                    # The client was closed just now, before anything was sent.
                    raise RuntimeError("the client is closed") from failure
                if not cast(Stub, stub).is_discarded or "closed channel" not in str(failure):
                    raise
                error = from_transport("the connection was closed", write=operation.write)
            finally:
                hedger.end(wait)

        if wait.answer is not None:
            return operation.decode(wait.answer)
        if wait.is_hedged and operation.write:
            attempts.hedged_write()
        error = wait.error or error
        if (error.reason or error.code) == operation.missing:
            return operation.decode(None)
        client._endpoints.failed(asked, error)
        if client._endpoints.closed:
            raise error
        if not (follower and isinstance(error, DeadlineExceeded)):
            time.sleep(attempts.wait_after(error, asked))


def _attempt(client: Client, stub: Any, operation: Operation[Any], limit: float) -> Any:
    """Sends a call once: in a shared message if other calls are in flight, and otherwise as a unary RPC."""
    pipeline: ThreadPipeline | None = stub.pipeline if operation.method in RESPONSES else None
    if pipeline is None:
        return _unary(client, stub, operation, limit)[0]

    pipeline.in_flight.append(None)
    try:
        if (request := pipeline.encode(operation)) is not None:
            deadline = time.monotonic() + limit
            reply = pipeline.call(operation.method, request, deadline, client._endpoints)
            if reply is not None:
                return response_of(reply, operation)
            limit = deadline - time.monotonic()

        answer, metadata = _unary(client, stub, operation, limit)
        pipeline.observe(metadata)
        return answer
    finally:
        pipeline.in_flight.pop()


def _unary(client: Client, stub: Any, operation: Operation[Any], limit: float) -> tuple[Any, Any]:
    """Returns the response and its headers."""
    method = getattr(stub, operation.method).with_call
    answer, call = method(operation.request, timeout=limit, metadata=client._endpoints.metadata())

    metadata = call.initial_metadata()
    client._endpoints.heard(metadata)
    if operation is GET_RING:
        client._endpoints.lock_ttl = advertised_ttl(metadata)
    return answer, metadata


def items[T](client: Client, pages: Pages[T], timeout: float) -> Generator[T]:
    """Yields the items of each page, and fetches pages on demand."""
    while not pages.finished:
        for item in client._run(pages.page(), timeout):
            client._endpoints.check()
            yield item


def scan(client: Client, walk: Walk[Any], timeout: float | None) -> Generator[Entry]:
    """Yields the entries of a scan. `timeout` covers all of its pages."""
    state = Scan(walk, timeout)
    while not state.finished:
        client._endpoints.check()
        left = state.time_left()
        if (page := state.due_page()) is not None:
            state.add(client._run(page, left))
        else:
            yield state.take()


def watch(client: Client, watching: Watching) -> Generator[Change]:
    """Yields the changes of a watch, and resumes its stream after a failure."""
    green.check_watch()
    watching.begins(len(client._endpoints), client._timeout)
    while not watching.stopped:
        timeout = watching.time_left()
        with FORKS:
            forks = FORKS.count
            try:
                number, slot = client._stream_slot()
                watching.endpoint = number
                call = slot.stub.Watch(watching.request(), timeout=timeout, metadata=client._endpoints.headers)
            except RuntimeError, ValueError:
                if client._endpoints.closed:
                    return
                raise
            answers = iter(call)
            # Interceptors such as OpenTelemetry's may return a plain generator, which only the reading thread can
            # close.
            cancel = getattr(call, "cancel", None)
            if cancel is not None:
                FORKS.ends(call)
                watching.opened(cancel)
            elif watching.needs_cancel:
                cast(Any, call).close()
                slot.release()
                raise KvError("an interceptor returned a stream that cannot be cancelled", "FAILED_PRECONDITION")
        with ThreadWatchdog(SILENCE_SECONDS, cancel or time.monotonic, first=watching.limit()) as watchdog:
            try:
                while True:
                    with FORKS:
                        if FORKS.count != forks:
                            break
                        answer = next(answers, None)
                    if answer is None:
                        error: KvError = from_transport("the node has ended the watch", write=False)
                        break
                    watchdog.resting()
                    yield from watching.received(answer)
                    watchdog.waiting(watching.limit())
            except grpc.RpcError as failure:
                error = watching.timed_out() if watchdog.barked else from_rpc(failure, write=False)
            finally:
                (cancel or cast(Any, call).close)()
                slot.release()
        if watching.stopped or (FORKS.count != forks and not watchdog.barked):
            continue  # `stop` or a fork has ended the stream, which is no reason to fail over.
        # Raises first, because the caller's timeout is no reason to fail over.
        left = watching.time_left() or math.inf
        client._endpoints.failed(number, error)
        if client._endpoints.closed:
            return
        time.sleep(min(watching.wait_after(error, number), left))


def close(channel: grpc.Channel) -> None:
    """Closes a channel."""
    channel.close()

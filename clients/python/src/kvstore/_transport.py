"""The I/O of `Client`. Unlike `_aio_transport`, it delays forks during calls and reopens streams after a fork."""

from __future__ import annotations

import math
import queue
import sys
import time
from collections.abc import Generator
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import grpc

from kvstore import _green as green
from kvstore._attempt import ThreadAttempt
from kvstore._channels import Stub
from kvstore._clock import grpc_timeout, monotonic
from kvstore._entry import Entry
from kvstore._fork import FORKS
from kvstore._hook import Trace
from kvstore._multiplex_io import ThreadStream
from kvstore._operations import GET_RING, Operation, Pages
from kvstore._outcome import attempt_failed, error_of, unary_succeeded
from kvstore._pages import Walk
from kvstore._pipeline import PARSERS
from kvstore._retry import Attempts, LongPollAttempts
from kvstore._scan import Scan
from kvstore._watch import SILENCE_SECONDS, Change, Watching
from kvstore._watchdog import ThreadWatchdog
from kvstore.errors import KvError, Unavailable, from_rpc, from_transport
from kvstore.v1.kv_pb2_grpc import KvServiceStub

if TYPE_CHECKING:
    from kvstore._client import Client
    from kvstore._routing import Router, ThreadRouter


#: A gRPC client interceptor.
Interceptor = grpc.UnaryUnaryClientInterceptor | grpc.UnaryStreamClientInterceptor | grpc.StreamStreamClientInterceptor


def new_stub(channel: grpc.Channel) -> KvServiceStub:
    return Stub(channel)


def new_pipelining_stub(channel: grpc.Channel) -> KvServiceStub:
    if green.streams_block():
        return Stub(channel)
    if green.is_cooperative():
        green.reserve_thread(channel)
    return Stub(channel, ThreadStream)


def retry[T](router: ThreadRouter, operation: Operation[T], timeout: float, trace: Trace) -> T:
    """Sends a call until it succeeds or the retry policy gives up."""
    if operation.wait is None:
        # Only GetRing is so cheap that a slow response suggests a frozen node.
        attempts = Attempts(timeout, endpoints=router.endpoint_count, failover=operation is GET_RING)
    else:
        attempts = LongPollAttempts(timeout, operation.wait, endpoints=router.endpoint_count)
    id_slot = router.request_ids.assign(operation.request) if operation.needs_id else None
    key = operation.key
    stub: Any
    try:
        spread = router.begin_call(operation, attempts)
        while True:
            asked, stub, follower = router.target(key, spread)
            # Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
            limit = attempts.time_left() / 2 if follower else attempts.limit()
            attempt = ThreadAttempt(stub, operation, limit, trace, queue.SimpleQueue())
            hedger = router.hedger
            try:
                hedger.begin(attempt)
                reply = None
                # Python has stopped a stream's threads by the time that it runs the last finalizers.
                if not sys.is_finalizing() and stub.pipeline.submit(
                    attempt, operation.request, attempt.began_at, router
                ):
                    reply = attempt.wait()
                if type(reply) is bytes:
                    answer = PARSERS[attempt.method](reply)
                else:
                    answer, reply = _unary(router, attempt) if reply is None else (None, reply)
            finally:
                attempt.is_abandoned = True
                hedger.end(attempt)

            if answer is None:
                answer = attempt.answer
            elif attempt.is_hedged:
                hedger.pause()
            if answer is not None:
                if id_slot is not None:
                    id_slot.release()
                return operation.decode(answer)

            error = error_of(router, attempt, reply)
            if (error.reason or error.code) == operation.missing:
                return operation.decode(None)
            time.sleep(attempt_failed(router, attempts, attempt, error, asked, follower))
            # After a follower, retry at the leader, and after the leader at the endpoints.
            key, spread = key if follower else None, False
    finally:
        router.end_call(attempts)


def _unary(router: ThreadRouter, attempt: ThreadAttempt) -> tuple[Any, Any]:
    """Sends an attempt as its own RPC. Returns the response or the failure."""
    router.workers.run(partial(_send_unary, router, attempt))
    reply = attempt.wait()
    if isinstance(reply, tuple):
        unary_succeeded(router, attempt, reply[1])
        return reply[0], None

    if isinstance(reply, ValueError) and "Cannot invoke RPC" in str(reply):
        # The channel was closed before anything was sent.
        router.check()
        return None, Unavailable("the connection was closed, nothing was sent", "UNAVAILABLE")
    return None, reply


def _send_unary(router: ThreadRouter, attempt: ThreadAttempt) -> None:
    try:
        with FORKS:
            if attempt.is_done():
                return
            method = getattr(attempt.stub, attempt.method).with_call
            timeout = grpc_timeout(attempt.deadline - monotonic())
            answer, call = method(attempt.operation.request, timeout=timeout, metadata=router.metadata(attempt.trace))
            reply = answer, call.initial_metadata()
    except grpc.RpcError as failure:
        # The traceback refers to the attempt, whose queue may keep the failure.
        attempt.finish(failure.with_traceback(None))
    except BaseException as failure:
        attempt.finish(failure)
    else:
        attempt.finish(reply)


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
    watching.begins(client._endpoints.endpoint_count, client._timeout)
    while not watching.stopped:
        timeout = watching.time_left()
        with FORKS:
            forks = FORKS.count
            try:
                number, slot = client._stream_slot()
                watching.endpoint = number
                call = slot.stub.Watch(
                    watching.request(), timeout=timeout and grpc_timeout(timeout), metadata=client._endpoints.headers
                )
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
        with ThreadWatchdog(SILENCE_SECONDS, cancel or monotonic, first=watching.limit()) as watchdog:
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


def close(router: Router[Any, Any], channels: list[grpc.Channel]) -> None:
    """Closes a client's channels, which ends its streams."""
    # Closing a channel waits for its threads, which Python has stopped by the time that it runs the last finalizers.
    if not sys.is_finalizing():
        for channel in channels:
            channel.close()

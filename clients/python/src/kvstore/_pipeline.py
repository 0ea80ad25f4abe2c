"""Automatic pipelining: concurrent small calls to one node share a `Pipeline` RPC.

See "Pipelining" in clients/SPECIFICATION.md.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio
from google.rpc.status_pb2 import Status

from kvstore._fork import FORKS
from kvstore._operations import Operation
from kvstore.errors import KvError, _may_be_transport, from_rpc, from_status
from kvstore.v1 import kv_pb2

if TYPE_CHECKING:
    from kvstore._routing import Router

PATH = "/kvstore.v1.PipelineService/Pipeline"
#: The response header with which a node offers pipelining.
OFFER_KEY = "kvstore-pipeline"
#: The methods whose calls may share a message, with their response types.
RESPONSES: dict[str, Any] = {
    "Get": kv_pb2.GetResponse,
    "Put": kv_pb2.PutResponse,
    "Delete": kv_pb2.DeleteResponse,
    "Patch": kv_pb2.PatchResponse,
    "Touch": kv_pb2.TouchResponse,
}
#: A larger request has its own RPC.
CALL_BYTES_MAX = 4 << 10
#: The limits of one message.
MESSAGE_CALLS_MAX, MESSAGE_BYTES_MAX = 128, 64 << 10
#: How long calls stay unary after a node or a proxy has rejected the RPC.
PAUSE_SECONDS = 10.0

_TIMED_OUT = Status(code=grpc.StatusCode.DEADLINE_EXCEEDED.value[0], message="Deadline Exceeded")
_NO_RESULT = Status(code=grpc.StatusCode.UNAVAILABLE.value[0], message="the pipeline ended without the call's result")

#: The encoded response, the call's or the whole RPC's error, or `None` if the call must be sent as a unary RPC.
type Reply = bytes | Status | grpc.RpcError | None

#: A call's method, its encoded request, its deadline, and what its caller waits on.
type Queued[W] = tuple[str, bytes, float, W]


class PipelinedError(Exception):
    """The failure of an attempt in a shared message."""

    def __init__(self, error: KvError) -> None:
        self.error = error


def is_instrumented() -> bool:
    """True if a library such as OpenTelemetry has wrapped gRPC's channels, and so expects an RPC for each call."""
    factories = (grpc.insecure_channel, grpc.secure_channel, grpc.aio.insecure_channel, grpc.aio.secure_channel)
    return any(hasattr(factory, "__wrapped__") for factory in factories)


def is_gathering(stub: object) -> bool:
    """True if a call to the node of `stub` would join a message that is about to be sent."""
    pipeline: Pipeline[Any] | None = getattr(stub, "pipeline", None)
    return pipeline is not None and bool(pipeline._queue)


def response_of(reply: bytes | Status | grpc.RpcError, operation: Operation[Any]) -> Any:
    """Decodes a reply, or raises its error."""
    if isinstance(reply, bytes):
        return RESPONSES[operation.method].FromString(reply)

    write = operation.write
    raise PipelinedError(from_status(reply, write=write) if isinstance(reply, Status) else from_rpc(reply, write=write))


class Pipeline[W]:
    """The pipelining state of one channel. Subclasses do the I/O."""

    #: The fewest calls for which a shared message is cheaper than unary RPCs.
    CALLS_MIN = 2

    def __init__(self, channel: Any) -> None:
        self._rpc = channel.unary_stream(
            PATH,
            request_serializer=kv_pb2.PipelineRequest.SerializeToString,
            response_deserializer=kv_pb2.PipelineResponse.FromString,
        )
        #: One item for each small call in flight, whether pipelined or not. Unlike a counter, a list needs no lock.
        self.in_flight: list[None] = []
        #: The calls for the next message. While there are any, they are about to be sent.
        self._queue: list[Queued[W]] = []
        self._is_offered = False
        self._paused_until = 0.0

    def observe(self, metadata: Any) -> None:
        """Notes whether a unary response offers pipelining."""
        if not self._is_offered and time.monotonic() >= self._paused_until:
            self._is_offered = any(name == OFFER_KEY for name, _ in metadata or ())

    def encode(self, operation: Operation[Any]) -> bytes | None:
        """Returns the encoded request if the call should share a message."""
        if not self._is_offered or len(self.in_flight) < self.CALLS_MIN:
            return None
        request: bytes = operation.request.SerializeToString()
        return request if len(request) <= CALL_BYTES_MAX else None

    def _start(self, calls: list[Queued[W]], router: Router[Any, Any]) -> Any:
        """Starts the RPC for one message."""
        now = time.monotonic()
        message = kv_pb2.PipelineRequest()
        add = message.calls.add
        for method, request, deadline, _ in calls:
            add(method=method, request=request, timeout_ms=min(max(int(1000 * (deadline - now)), 1), 2**32 - 1))

        return self._rpc(message, timeout=max(call[2] for call in calls) - now, metadata=router.metadata())

    def _failed(self, error: grpc.RpcError, has_results: bool) -> Reply:
        """Returns the reply for the remaining calls of an RPC that has failed."""
        if has_results:
            return _NO_RESULT
        if _may_be_transport(error):
            return error

        # The RPC was rejected, so no call has started.
        self._is_offered = False
        self._paused_until = time.monotonic() + PAUSE_SECONDS
        return None


def _messages[W](calls: list[Queued[W]]) -> Iterator[list[Queued[W]]]:
    """Divides `calls` into messages."""
    start = size = 0
    for index, call in enumerate(calls):
        if index - start == MESSAGE_CALLS_MAX or size + len(call[1]) > MESSAGE_BYTES_MAX:
            yield calls[start:index]
            start, size = index, 0
        size += len(call[1])
    yield calls[start:]


def _reply_of(result: kv_pb2.PipelinedResult) -> Reply:
    if response := result.response:
        return response
    kind = result.WhichOneof("outcome")
    return {"response": b"", "status": result.status, "declined": None}.get(kind or "", _NO_RESULT)


class LoopPipeline(Pipeline[asyncio.Future[Reply]]):
    """Combines the calls that one iteration of the event loop starts."""

    def __init__(self, channel: Any) -> None:
        super().__init__(channel)
        #: The loop keeps only weak references to tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def call(self, method: str, request: bytes, deadline: float, router: Router[Any, Any]) -> asyncio.Future[Reply]:
        """Adds a call to the next message."""
        loop = asyncio.get_running_loop()
        if not self._queue:
            loop.call_soon(self._flush, router)

        reply: asyncio.Future[Reply] = loop.create_future()
        self._queue.append((method, request, deadline, reply))
        return reply

    def _flush(self, router: Router[Any, Any]) -> None:
        queue, self._queue = self._queue, []
        for calls in _messages([call for call in queue if not call[3].cancelled()]):
            if len(calls) < self.CALLS_MIN or router.closed:
                _finish(calls, None)
                continue

            task = asyncio.create_task(self._send(calls, router))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _send(self, calls: list[Queued[asyncio.Future[Reply]]], router: Router[Any, Any]) -> None:
        rest: Reply = _NO_RESULT
        has_results = False
        expiry = _Expiry(calls)
        try:
            rpc = self._start(calls, router)
            while (message := await rpc.read()) is not grpc.aio.EOF:
                for result in message.results:
                    if result.index < len(calls) and not (reply := calls[result.index][3]).done():
                        reply.set_result(_reply_of(result))
                if not has_results:
                    router.heard(await rpc.initial_metadata())
                has_results = True
        except grpc.RpcError as error:
            rest = self._failed(error, has_results)
        except grpc.aio.UsageError:
            rest = None  # The channel is closed, which the unary RPC reports.
        finally:
            expiry.timer.cancel()
            _finish(calls, rest)


def _finish(calls: list[Queued[asyncio.Future[Reply]]], reply: Reply) -> None:
    for call in calls:
        if not call[3].done():
            call[3].set_result(reply)


class _Expiry:
    """Ends the calls of a message at their deadlines, with one timer for all of them."""

    def __init__(self, calls: list[Queued[asyncio.Future[Reply]]]) -> None:
        self._schedule(calls)

    def _schedule(self, calls: list[Queued[asyncio.Future[Reply]]]) -> None:
        delay = min(call[2] for call in calls) - time.monotonic()
        self.timer = asyncio.get_running_loop().call_later(delay, self._expire, calls)

    def _expire(self, calls: list[Queued[asyncio.Future[Reply]]]) -> None:
        now = time.monotonic()
        _finish([call for call in calls if call[2] <= now], _TIMED_OUT)
        if waiting := [call for call in calls if not call[3].done()]:
            self._schedule(waiting)


class _Waiter:
    """A thread that waits for its reply."""

    def __init__(self) -> None:
        self.reply: Reply = _TIMED_OUT
        self.is_done = False
        self.lock = threading.Lock()
        self.lock.acquire()

    def finish(self, reply: Reply) -> None:
        if not self.is_done:
            self.reply, self.is_done = reply, True
            self.lock.release()


class ThreadPipeline(Pipeline[_Waiter]):
    """Combines the calls of several threads. Each message has a thread, so that every caller keeps its own deadline."""

    CALLS_MIN = 8

    def __init__(self, channel: Any) -> None:
        super().__init__(channel)
        self._lock = threading.Lock()

    def call(self, method: str, request: bytes, deadline: float, router: Router[Any, Any]) -> Reply:
        """Adds a call to the next message, and waits for its reply. Must be called inside `with FORKS:`."""
        waiter = _Waiter()
        with self._lock:
            self._queue.append((method, request, deadline, waiter))
            is_first = len(self._queue) == 1

        if is_first:
            self._spawn(None, router)
        waiter.lock.acquire(timeout=min(max(deadline - time.monotonic(), 0), threading.TIMEOUT_MAX))
        return waiter.reply

    def _spawn(self, calls: list[Queued[_Waiter]] | None, router: Router[Any, Any]) -> None:
        """Starts a thread that sends `calls`, or else the queue."""
        FORKS.hand_over()
        try:
            threading.Thread(target=self._run, args=(calls, router), name="kvstore-pipeline", daemon=True).start()
        except RuntimeError:  # The process has too many threads, or is exiting.
            FORKS.__exit__(None, None, None)
            for call in calls or self._take():
                call[3].finish(None)

    def _take(self) -> list[Queued[_Waiter]]:
        with self._lock:
            queue, self._queue = self._queue, []
        return queue

    def _run(self, calls: list[Queued[_Waiter]] | None, router: Router[Any, Any]) -> None:
        try:
            if calls is None:
                calls, *others = _messages(self._gather())
                for other in others:
                    self._spawn(other, router)
            self._send(calls, router)
        finally:
            FORKS.__exit__(None, None, None)

    def _gather(self) -> list[Queued[_Waiter]]:
        """Yields the interpreter for as long as that adds calls to the queue, and then takes the queue."""
        seen = 0
        while seen < len(self._queue) < MESSAGE_CALLS_MAX:
            seen = len(self._queue)
            time.sleep(0)
        return self._take()

    def _send(self, calls: list[Queued[_Waiter]], router: Router[Any, Any]) -> None:
        rest: Reply = _NO_RESULT
        has_results = False
        try:
            if len(calls) == 1:
                rest = None
                return

            rpc = self._start(calls, router)
            for message in rpc:
                for result in message.results:
                    if result.index < len(calls):
                        calls[result.index][3].finish(_reply_of(result))
                has_results = True
            router.heard(rpc.initial_metadata())
        except grpc.RpcError as error:
            rest = self._failed(error, has_results)
        except ValueError:
            rest = None  # The channel is closed, which the unary RPC reports.
        finally:
            for call in calls:
                call[3].finish(rest)

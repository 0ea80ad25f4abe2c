"""A gRPC server that serves gets and puts as unary RPCs and on `Multiplex` streams, and records how each arrived."""

import queue
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import Enum, auto

import grpc
from google.rpc import error_details_pb2
from google.rpc.status_pb2 import Status
from kvstore.v1 import kv_pb2, kv_pb2_grpc

from caller import WAIT_SECONDS

type Request = kv_pb2.GetRequest | kv_pb2.PutRequest
type Response = kv_pb2.GetResponse | kv_pb2.PutResponse


@dataclass(eq=False)
class Stream:
    opened: float = field(default_factory=time.monotonic)
    messages: list[kv_pb2.PipelineRequest] = field(default_factory=list, repr=False)
    #: Also set by a cancellation, which gRPC's Python server cannot reliably distinguish.
    half_closed: threading.Event = field(default_factory=threading.Event, repr=False)
    ended: threading.Event = field(default_factory=threading.Event, repr=False)


@dataclass
class Attempt:
    request: Request
    #: `None` for a unary RPC.
    stream: Stream | None
    timeout_ms: float
    headers: dict[str, str]


@dataclass
class EndStream:
    """Ends the call's stream with an error, and gives the call no result."""

    status: Status


class Signal(Enum):
    DECLINED = auto()
    HALF_CLOSED = auto()
    CANCELLED = auto()


type Outcome = Response | Status | EndStream | Signal


def error(code: grpc.StatusCode, reason: str | None = None) -> Status:
    status = Status(code=code.value[0], message="scripted")
    if reason:
        status.details.add().Pack(error_details_pb2.ErrorInfo(domain="kvstore", reason=reason))
    return status


def abort(context: grpc.ServicerContext, status: Status) -> None:
    if status.details:
        context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
    context.abort(next(code for code in grpc.StatusCode if code.value[0] == status.code), status.message)


def response(request: Request, version: int) -> Response:
    if isinstance(request, kv_pb2.PutRequest):
        return kv_pb2.PutResponse(version=version)
    return kv_pb2.GetResponse(key=request.key, version=version, value="7")


def result(index: int, outcome: Outcome) -> kv_pb2.PipelinedResult:
    if outcome is Signal.DECLINED:
        return kv_pb2.PipelinedResult(index=index, declined=True)
    if isinstance(outcome, Status):
        return kv_pb2.PipelinedResult(index=index, status=outcome)
    return kv_pb2.PipelinedResult(index=index, response=outcome.SerializeToString())


class ScriptedNode(kv_pb2_grpc.KvServiceServicer):
    """A subclass decides which calls wait, and how each call ends."""

    def __init__(self) -> None:
        self.attempts: list[Attempt] = []
        self.streams: list[Stream] = []
        self.health_checks = 0
        #: The number of delayed calls whose RPC the client had cancelled when they resumed.
        self.cancelled = 0
        self.offers_sequences = False
        #: The error with which new streams end before their response headers.
        self.rejection: Status | None = None
        #: Delayed calls wait for `released`. Health checks and the response headers of streams wait for `responsive`.
        self.released, self.responsive = threading.Event(), threading.Event()
        self.responsive.set()

    def is_delayed(self, request: Request) -> bool:
        raise NotImplementedError

    def outcome(self, attempt: Attempt) -> Outcome:
        raise NotImplementedError

    def resume(self) -> None:
        self.released.set()
        self.responsive.set()

    def delayed_outcome(self, attempt: Attempt, context: grpc.ServicerContext) -> Outcome:
        self.released.wait(WAIT_SECONDS)
        self.cancelled += not context.is_active()
        return self.outcome(attempt)

    def unary(self, request: Request, context: grpc.ServicerContext) -> Response:
        attempt = Attempt(request, None, 1000 * context.time_remaining(), dict(context.invocation_metadata()))
        self.attempts.append(attempt)
        outcome = self.delayed_outcome(attempt, context) if self.is_delayed(request) else self.outcome(attempt)
        if isinstance(outcome, Status):
            abort(context, outcome)
        return outcome

    Get = Put = unary

    def check_health(self, _request: bytes, _context: grpc.ServicerContext) -> bytes:
        self.health_checks += 1
        self.responsive.wait(WAIT_SECONDS)
        return b"\x08\x01"

    def multiplex(
        self, messages: Iterator[kv_pb2.PipelineRequest], context: grpc.ServicerContext
    ) -> Iterator[kv_pb2.PipelineResponse]:
        stream, events = Stream(), queue.SimpleQueue()
        self.streams.append(stream)
        if self.rejection:
            abort(context, self.rejection)

        def end() -> None:
            stream.ended.set()
            events.put(Signal.CANCELLED)

        if not context.add_callback(end):
            end()
        threading.Thread(target=self.read, args=(stream, messages, context, events), daemon=True).start()
        self.responsive.wait(WAIT_SECONDS)
        context.send_initial_metadata([("kvstore-sequences", "1") if self.offers_sequences else ("x-scripted", "1")])

        is_open, finished = True, 0
        while is_open or finished < sum(len(message.calls) for message in stream.messages):
            match events.get():
                case Signal.CANCELLED:
                    return
                case Signal.HALF_CLOSED:
                    is_open = False
                case outcomes:
                    finished += len(outcomes)
                    # The reverse order shows that the client matches results by their index.
                    results = [result(index, it) for index, it in reversed(outcomes) if not isinstance(it, EndStream)]
                    if results:
                        yield kv_pb2.PipelineResponse(results=results)
                    for _, outcome in outcomes:
                        if isinstance(outcome, EndStream):
                            abort(context, outcome.status)

    def read(
        self,
        stream: Stream,
        messages: Iterator[kv_pb2.PipelineRequest],
        context: grpc.ServicerContext,
        events: queue.SimpleQueue[Signal | list[tuple[int, Outcome]]],
    ) -> None:
        def finish_later(index: int, attempt: Attempt) -> None:
            events.put([(index, self.delayed_outcome(attempt, context))])

        headers, index = dict(context.invocation_metadata()), 0
        with suppress(grpc.RpcError):
            for message in messages:
                stream.messages.append(message)
                outcomes = []
                for call in message.calls:
                    request = getattr(kv_pb2, f"{call.method}Request").FromString(call.request)
                    attempt = Attempt(request, stream, call.timeout_ms, headers)
                    self.attempts.append(attempt)
                    if self.is_delayed(request):
                        threading.Thread(target=finish_later, args=(index, attempt), daemon=True).start()
                    else:
                        outcomes.append((index, self.outcome(attempt)))
                    index += 1
                events.put(outcomes)

        stream.half_closed.set()
        events.put(Signal.HALF_CLOSED)

    @contextmanager
    def serving(self) -> Iterator[str]:
        """Yields the node's URL."""
        multiplex = grpc.stream_stream_rpc_method_handler(
            self.multiplex, kv_pb2.PipelineRequest.FromString, kv_pb2.PipelineResponse.SerializeToString
        )
        services = {
            "kvstore.v1.PipelineService": {"Multiplex": multiplex},
            "grpc.health.v1.Health": {"Check": grpc.unary_unary_rpc_method_handler(self.check_health)},
        }
        handlers = [grpc.method_handlers_generic_handler(name, methods) for name, methods in services.items()]
        server = grpc.server(ThreadPoolExecutor(512), handlers)
        kv_pb2_grpc.add_KvServiceServicer_to_server(self, server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            self.resume()
            server.stop(None)

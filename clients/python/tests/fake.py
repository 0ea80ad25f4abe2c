"""A scripted server, and a common interface for both clients."""

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from contextlib import suppress
from itertools import count
from typing import Any, NoReturn

import grpc
from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.duration_pb2 import Duration
from google.rpc import error_details_pb2, status_pb2

from kvstore import AsyncClient, Client
from kvstore.v1 import kv_pb2, kv_pb2_grpc

Act = Callable[[Any, grpc.ServicerContext], Any]


def status(code: str, reason: str = "", *, retry_after: float = 0.0, **metadata: str) -> status_pb2.Status:
    """Builds a server status, or a transport status if `reason` is omitted."""
    made = status_pb2.Status(code=getattr(grpc.StatusCode, code).value[0], message=f"{code} {reason}")
    details: list[Any] = []
    if reason:
        details.append(error_details_pb2.ErrorInfo(reason=reason, domain="kvstore", metadata=metadata))
    if retry_after:
        seconds, nanos = divmod(int(retry_after * 1e9), 10**9)
        details.append(error_details_pb2.RetryInfo(retry_delay=Duration(seconds=seconds, nanos=nanos)))
    for detail in details:
        packed = AnyMessage()
        packed.Pack(detail)
        made.details.append(packed)
    return made


def fail(context: grpc.ServicerContext, made: status_pb2.Status) -> NoReturn:
    """Ends the call with the status `made`."""
    trailing = tuple(context.trailing_metadata() or ())
    if made.details:
        context.set_trailing_metadata((*trailing, ("grpc-status-details-bin", made.SerializeToString())))
    code = next(code for code in grpc.StatusCode if code.value[0] == made.code)
    context.abort(code, made.message)
    raise AssertionError("abort raises")


def refuse(code: str, reason: str = "", **options: Any) -> Act:
    """Responds with an error."""
    return lambda request, context: fail(context, status(code, reason, **options))


def answer(message: Any) -> Act:
    """Responds with `message`."""
    return lambda request, context: message


class Fake(
    kv_pb2_grpc.KvServiceServicer,
    kv_pb2_grpc.QueryServiceServicer,
    kv_pb2_grpc.HistoryServiceServicer,
    kv_pb2_grpc.AggregationServiceServicer,
    kv_pb2_grpc.PastStateServiceServicer,
    kv_pb2_grpc.PipelineServiceServicer,
    kv_pb2_grpc.QueueServiceServicer,
):
    """One endpoint. Handles calls with `acts` in order, repeating the last."""

    def __init__(self, *acts: Act, credentials: grpc.ServerCredentials | None = None) -> None:
        self.acts = list(acts)
        self.requests: list[Any] = []
        self.times_left: list[float | None] = []
        #: The epoch that came with each call.
        self.epochs: list[Any] = []
        #: The header `authorization` of everything that was asked, also of questions for the ring and the health.
        self.authorizations: list[Any] = []
        #: The answer of its health check.
        self.serving = True
        #: True if it tells the epoch with errors.
        self.refuses = False
        #: The response to GetRing. How often it was asked. The epoch of this node.
        self.ring: Act = refuse("UNIMPLEMENTED")
        self.rings = 0
        self.epoch: Callable[[], int] | None = None
        self._lock = threading.Lock()
        self._server = grpc.server(futures.ThreadPoolExecutor(8))
        kv_pb2_grpc.add_KvServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_QueryServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_HistoryServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_AggregationServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_PastStateServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_PipelineServiceServicer_to_server(self, self._server)
        kv_pb2_grpc.add_QueueServiceServicer_to_server(self, self._server)
        health: Any = grpc.unary_unary_rpc_method_handler(self._health)
        handlers = grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": health})
        self._server.add_generic_rpc_handlers((handlers,))
        if credentials is None:
            self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        else:
            self.endpoint = f"https://127.0.0.1:{self._server.add_secure_port('127.0.0.1:0', credentials)}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait()

    def _health(self, request: Any, context: grpc.ServicerContext) -> bytes:
        self._authorized(context)
        return b"\x08" + bytes([1 if self.serving else 2])

    def _authorized(self, context: grpc.ServicerContext) -> None:
        self.authorizations.append(dict(context.invocation_metadata()).get("authorization"))

    def act(self, request: Any, context: grpc.ServicerContext) -> Any:
        with self._lock:
            self._authorized(context)
            self.requests.append(request)
            self.times_left.append(context.time_remaining())
            act = self.acts.pop(0) if len(self.acts) > 1 else self.acts[0]
            known = dict(context.invocation_metadata()).get("kvstore-epoch")
            self.epochs.append(known)
        if self.epoch is not None and known not in (None, str(self.epoch())):
            # An error response combines headers and trailers in the trailers.
            told = (("kvstore-epoch", str(self.epoch())),)
            context.set_trailing_metadata(told) if self.refuses else context.send_initial_metadata(told)
        return act(request, context)

    # The names are those of the generated service.
    def Put(self, request: Any, context: Any) -> Any:  # noqa: N802
        return self.act(request, context)

    Get = Delete = DeleteRange = BatchPut = BatchGet = Txn = Range = Stats = Poll = Put
    Touch = Patch = Count = GrantLease = RenewLeases = RevokeLease = GetLease = ListLeases = Put
    Query = Aggregate = CreateIndex = ListIndexes = DropIndex = Put
    EnableHistory = ListHistoryPolicies = ListVersions = PlanRollback = Rollback = ReadAt = PurgeHistory = Put
    ClaimJobs = Put

    def GetRing(self, request: Any, context: Any) -> Any:  # noqa: N802
        with self._lock:
            self._authorized(context)
            self.rings += 1
        return self.ring(request, context)

    def Watch(self, request: Any, context: Any) -> Iterator[Any]:  # noqa: N802
        yield from self.act(request, context)

    def Multiplex(self, messages: Any, context: Any) -> Iterator[Any]:  # noqa: N802
        """Serves only sessions, so other calls become unary. An act sees each call in the typed form of `Session`."""
        if "kvstore-ordered" not in dict(context.invocation_metadata()):
            fail(context, status("UNIMPLEMENTED"))

        calls = (call for message in messages for call in message.calls)
        for response in self.act(map(typed_request, count(1), calls), context):
            kind = response.WhichOneof("result")
            content = getattr(response, kind)
            outcome = {"status": content} if kind == "status" else {"response": content.SerializeToString()}
            yield kv_pb2.PipelineResponse(results=[kv_pb2.PipelinedResult(index=response.id - 1, **outcome)])


def typed_request(number: int, call: kv_pb2.PipelinedCall) -> kv_pb2.SessionRequest:
    request = getattr(kv_pb2, f"{call.method}Request").FromString(call.request)
    return kv_pb2.SessionRequest(id=number, **{call.method.lower(): request})


class Blocking:
    """`AsyncClient` with the interface of `Client`, so that one test covers both."""

    def __init__(self, endpoints: list[str], **options: Any) -> None:
        self._client = AsyncClient(endpoints, **options)
        self._loop = asyncio.new_event_loop()

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            result = getattr(self._client, name)(*arguments, **options)
            return self._items(result) if hasattr(result, "__aiter__") else self._loop.run_until_complete(result)

        return call

    def _items(self, items: Any) -> Iterator[Any]:
        try:
            while (item := self._loop.run_until_complete(anext(items, None))) is not None:
                yield item
        finally:
            self._loop.run_until_complete(items.aclose())

    def close(self) -> None:
        self._loop.run_until_complete(self._client.close())
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()


CLIENTS: dict[str, Callable[..., Any]] = {"Client": Client, "AsyncClient": Blocking}


def items(keys: Iterable[str]) -> list[kv_pb2.Item]:
    return [kv_pb2.Item(key=key, value="1", version=1) for key in keys]


class Relay:
    """Proxies connections to a server, and drops or freezes them on demand."""

    def __init__(self, endpoint: str) -> None:
        host, port = endpoint.removeprefix("http://").rstrip("/").rsplit(":", 1)
        self._target = (host, int(port))
        self._sockets: list[socket.socket] = []
        #: While true, connections are accepted and stay open, but nothing is forwarded.
        self.frozen = False
        #: Freezes the relay when these bytes arrive from either side.
        self.freeze_at: bytes | None = None
        #: How long each new connection waits before anything is forwarded.
        self.handshake_seconds = 0.0
        #: Sockets whose bytes are dropped.
        self._forgotten: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self._sockets.append(near)
                far = socket.create_connection(self._target)
                self._sockets.append(far)
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self._pass_on, args=ends, daemon=True).start()

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        time.sleep(self.handshake_seconds)
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if self.freeze_at is not None and self.freeze_at in data:
                    self.frozen = True
                if not self.frozen and source not in self._forgotten:
                    target.sendall(data)

    def forget(self) -> None:
        """Drops the bytes of the current connections, like a gateway that has lost their state."""
        self._forgotten.update(self._sockets)

    def cut(self) -> None:
        """Closes all connections. New connections are still accepted."""
        sockets, self._sockets = self._sockets, []
        for each in sockets:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()

    def close(self) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._acceptor.join(1)
        self.cut()

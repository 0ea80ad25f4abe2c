"""Connections of both clients: certificates, headers, interceptors, proxies."""

import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from fake import Fake, answer, items
from test_routing import Cluster

from kvstore import Unavailable
from kvstore._channels import is_loopback
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]

STORED = answer(kv_pb2.PutResponse(version=7))
#: A key and its certificate.
PEM = (Path(__file__).parent / "localhost.pem").read_bytes()


@pytest.fixture
def secure(serve: Serve) -> Fake:
    """A server that speaks TLS."""
    return serve(STORED, credentials=grpc.ssl_server_credentials([(PEM, PEM)]))


def test_a_certificate_of_the_callers_own_authority_is_trusted(open_client: Open, secure: Fake) -> None:
    assert open_client(secure, root_certificates=PEM).put("a", 1) == 7


def test_a_certificate_that_nobody_vouches_for_is_refused(open_client: Open, secure: Fake) -> None:
    with pytest.raises(Unavailable, match="nothing was sent"):
        open_client(secure).put("a", 1)


def test_certificates_are_in_pem(open_client: Open) -> None:
    with pytest.raises(ValueError, match="root_certificates contains no PEM certificate"):
        open_client("https://127.0.0.1:1", root_certificates=b"\x30\x82")
    with pytest.raises(ValueError, match="root_certificates is for https endpoints"):
        open_client("http://127.0.0.1:1", root_certificates=PEM)


def test_headers_go_with_everything(open_client: Open, serve: Serve) -> None:
    def act(request: Any, context: Any) -> Any:
        if isinstance(request, kv_pb2.WatchRequest):
            return iter([kv_pb2.WatchResponse(token="t")])
        return kv_pb2.PutResponse(version=7)

    node = serve(act)
    Cluster(node)
    client = open_client(f"http://{node.endpoint}", headers={"Authorization": "Bearer secret", "trace-bin": b"\xff"})
    client.put("a", 1)
    assert next(client.watch(progress=True)).kind == "progress"
    deadline = time.monotonic() + 5
    while len(node.authorizations) < 4:
        # The GetRing call and the leader's health check.
        assert time.monotonic() < deadline
        client.put("a", 1)
    assert set(node.authorizations) == {"Bearer secret"}


@pytest.mark.parametrize("value", ["Bearer secret\n", "Bearer s\u00e9cret"])
def test_a_header_that_cannot_be_sent_is_named_without_its_value(open_client: Open, value: str) -> None:
    with pytest.raises(ValueError, match=r"^headers\['authorization'\] must be printable ASCII on one line$"):
        open_client("127.0.0.1:1", headers={"authorization": value})


class ThreadTracer(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):
    """Records the methods that were called."""

    def __init__(self) -> None:
        self.methods: list[str] = []

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        self.methods.append(name_of(details))
        return continuation(details, request)

    def intercept_unary_stream(self, continuation: Any, details: Any, request: Any) -> Any:
        return self.intercept_unary_unary(continuation, details, request)


class LoopTracer(grpc.aio.UnaryUnaryClientInterceptor):  # type: ignore[type-arg,unused-ignore]
    """Like `ThreadTracer`. gRPC uses each interceptor for only one kind of call."""

    def __init__(self, methods: list[str]) -> None:
        self.methods = methods

    async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        self.methods.append(name_of(details))
        return await continuation(details, request)


class LoopStreamTracer(grpc.aio.UnaryStreamClientInterceptor):  # type: ignore[type-arg,unused-ignore]
    """As `LoopTracer`, for watches."""

    def __init__(self, methods: list[str]) -> None:
        self.methods = methods

    async def intercept_unary_stream(self, continuation: Any, details: Any, request: Any) -> Any:
        self.methods.append(name_of(details))
        return await continuation(details, request)


def name_of(details: Any) -> str:
    method = details.method
    return (method.decode() if isinstance(method, bytes) else method).rpartition("/")[2]


def test_interceptors_see_every_call(open_client: Open, serve: Serve, request: pytest.FixtureRequest) -> None:
    def act(request: Any, context: Any) -> Any:
        if isinstance(request, kv_pb2.WatchRequest):
            return iter([kv_pb2.WatchResponse(token="t")])
        return kv_pb2.RangeResponse(items=items("ab"))

    tracer = ThreadTracer()
    interceptors: list[Any] = [tracer]
    if "AsyncClient" in request.node.name:
        interceptors = [LoopTracer(tracer.methods), LoopStreamTracer(tracer.methods)]
    client = open_client(serve(act), interceptors=interceptors, route=False)
    assert [entry.key for entry in client.range()] == ["a", "b"]
    assert [entry.key for entry in client.scan()] == ["a", "b"]
    assert next(client.watch(progress=True)).kind == "progress"
    assert tracer.methods == ["Range", "Range", "Watch"]


CLOSE_DURING_A_CALL = """
import sys, time, grpc, kvstore

class Closer(grpc.UnaryUnaryClientInterceptor):
    def intercept_unary_unary(self, continuation, details, request):
        client.close()
        time.sleep(0.2)
        return continuation(details, request)

client = kvstore.Client(sys.argv[1], interceptors=[Closer()], route=False)
try:
    client.get("a")
except RuntimeError as error:
    print(error)
"""


def test_close_during_the_first_intercepted_call_raises_instead_of_crashing(serve: Serve) -> None:
    # With this variable, glibc overwrites freed memory, so that a use of the closed channel crashes reliably.
    environment = os.environ | {"MALLOC_PERTURB_": "165"}
    command = [sys.executable, "-c", CLOSE_DURING_A_CALL, serve(STORED).endpoint]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=30)
    assert (done.returncode, done.stdout) == (0, "the client is closed\n"), done.stderr


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bytes]]:
    """Sets a proxy in the environment that rejects everything, and provides the requests that it received."""
    asked: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            while True:
                try:
                    connection = listener.accept()[0]
                except OSError:
                    return
                with connection:
                    asked.append(connection.recv(4096).partition(b"\r\n")[0])
                    connection.sendall(b"HTTP/1.1 403 Forbidden\r\n\r\n")

        threading.Thread(target=serve, daemon=True).start()
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{listener.getsockname()[1]}")
        for name in ("grpc_proxy", "https_proxy", "no_grpc_proxy", "no_proxy"):
            monkeypatch.delenv(name, raising=False)
        yield asked


def test_a_proxy_is_asked_for_other_machines_only(open_client: Open, serve: Serve, proxy: list[bytes]) -> None:
    assert open_client(serve(STORED)).put("a", 1) == 7
    assert not proxy
    with pytest.raises(Unavailable):
        open_client("kv.invalid:9090").put("a", 1)
    assert proxy[0] == b"CONNECT kv.invalid:9090 HTTP/1.1"


@pytest.mark.parametrize(
    ("address", "loopback"),
    [
        ("127.0.0.1:1", True),
        ("127.1.2.3:1", True),
        ("[::1]:1", True),
        ("localhost:1", True),
        ("LocalHost:1", True),
        ("kv.localhost:1", True),
        ("10.0.0.1:1", False),
        ("localhost.example:1", False),
    ],
)
def test_loopback_is_known_by_its_names(address: str, loopback: bool) -> None:
    assert is_loopback(address) is loopback

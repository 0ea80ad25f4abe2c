"""Records the puts that a client sends, and delivers them again later, as a delayed packet or a proxy's retry would."""

import random
import re
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

import grpc
from google.rpc import error_details_pb2, status_pb2
from kvstore.v1 import kv_pb2, kv_pb2_grpc
from tests.system.harness import Node, free_port, wait_until

from caller import Call

#: The start of a PutRequest for one of the keys `k0` to `k9`. Its value and request id follow in either order.
PUT_START = re.compile(rb"\x0a\x02k\d(?=[\x12\x32].)", re.DOTALL)
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED)


def puts_in(data: bytes) -> Iterator[kv_pb2.PutRequest]:
    """Finds puts in the bytes of a connection, so unary RPCs, streams and gRPC-Web need no separate parsers."""
    for match in PUT_START.finditer(data):
        second = match.end() + 2 + data[match.end() + 1]
        if second + 1 < len(data) and {data[match.end()], data[second]} == {0x12, 0x32}:
            end = second + 2 + data[second + 1]
            # A zero byte starts the header of an HTTP/2 frame, which has split the request.
            if end <= len(data) and 0 not in data[match.start() : end]:
                yield kv_pb2.PutRequest.FromString(data[match.start() : end])


def copy(source: socket.socket, target: socket.socket, process: Callable[[bytes], bytes]) -> None:
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(process(data))
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class RecordingProxy:
    """Forwards TCP connections to local ports. It replaces those ports in the ring, so routed calls pass it too."""

    def __init__(self, ports: Sequence[int]) -> None:
        self.own_ports = {port: free_port() for port in ports}
        #: The recorded requests by their values.
        self.puts: dict[str, kv_pb2.PutRequest] = {}

    @property
    def endpoints(self) -> str:
        return ",".join(f"http://127.0.0.1:{port}" for port in self.own_ports.values())

    def record(self, data: bytes) -> bytes:
        self.puts.update((put.value, put) for put in puts_in(data))
        return data

    def rewrite_ring(self, data: bytes) -> bytes:
        # All of the harness's ports have five digits, so the lengths in the message stay valid.
        for port, own_port in self.own_ports.items():
            data = data.replace(b"127.0.0.1:%d" % port, b"127.0.0.1:%d" % own_port)
        return data

    def forward(self, client: socket.socket, port: int) -> None:
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as node:
            responses = threading.Thread(target=copy, args=(node, client, self.rewrite_ring), daemon=True)
            responses.start()
            copy(client, node, self.record)
            responses.join()

    def accept(self, listener: socket.socket, port: int) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self.forward, args=(listener.accept()[0], port), daemon=True).start()

    @contextmanager
    def serving(self) -> Iterator[None]:
        with ExitStack() as stack:
            for port, own_port in self.own_ports.items():
                listener = stack.enter_context(socket.create_server(("127.0.0.1", own_port)))
                stack.callback(listener.shutdown, socket.SHUT_RDWR)
                threading.Thread(target=self.accept, args=(listener, port), daemon=True).start()
            yield


def reason(error: grpc.RpcError) -> str:
    status = status_pb2.Status.FromString(dict(error.trailing_metadata()).get("grpc-status-details-bin", b""))
    info = error_details_pb2.ErrorInfo()
    return info.reason if any(detail.Unpack(info) for detail in status.details) else ""


class Replayer:
    """Sends recorded puts again, and checks that each returns its original version or is rejected as superseded."""

    def __init__(self, proxy: RecordingProxy, generator: random.Random) -> None:
        self.proxy, self.generator = proxy, generator
        self.outcomes: Counter[str] = Counter()
        self.versions: dict[str, int] = {}

    def choose(self, history: list[Call], count: int) -> list[Call]:
        """Returns recorded puts whose keys a later put has overwritten, and the latest ones with unknown outcomes."""
        # A put that failed is omitted, because its duplicate could be the first attempt that a shard accepts.
        puts = [call for call in list(history) if call.method == "put" and call.value in self.proxy.puts]
        succeeded = sorted((call for call in puts if call.outcome == "ok"), key=lambda call: call.version)
        latest = {call.key: call for call in succeeded}
        overwritten = [call for call in succeeded if call is not latest[call.key]]

        # The newest puts are likely still the latest of their slots.
        chosen = self.generator.sample(overwritten, min(count, len(overwritten)))
        chosen += sorted(overwritten, key=lambda call: call.ended)[-count // 2 :]
        return chosen + [call for call in puts if call.outcome == "unknown"][-count // 2 :]

    def replay(self, calls: list[Call], node: Node) -> None:
        assert calls, "the proxy has recorded no puts"
        with grpc.insecure_channel(f"{node.host}:{node.peer_port}") as channel:
            stub = kv_pb2_grpc.KvServiceStub(channel)
            for call in calls:
                self.outcomes[wait_until("a duplicate has a result", lambda call=call: self.send(stub, call))] += 1

    def send(self, stub: kv_pb2_grpc.KvServiceStub, call: Call) -> str | None:
        request = self.proxy.puts[call.value]
        try:
            version = stub.Put(request, timeout=2).version
        except grpc.RpcError as error:
            if error.code() in RETRYABLE:
                return None
            assert request.request_id.startswith("kvseq.") and reason(error) == "INVALID_REQUEST_ID", f"{call}: {error}"
            return "superseded"

        assert version == (call.version or self.versions.setdefault(call.value, version)), f"{call} was applied twice"
        return "original"

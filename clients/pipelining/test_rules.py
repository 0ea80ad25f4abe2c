"""The rules of "Pipelining" in clients/SPECIFICATION.md, against a scripted node.

The scheduler decides which calls share a message, so a test repeats its burst until the calls that it needs have.
"""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import grpc
import pytest
from google.rpc import error_details_pb2, status_pb2
from kvstore.v1 import kv_pb2, kv_pb2_grpc

from caller import LANGUAGE, WAIT_SECONDS, Call, caller

BURSTS_MAX = 200
BURST_CALLS = 40
NUMBERS = itertools.count()
#: The scripted node does not speak gRPC-Web.
pytestmark = pytest.mark.parametrize("variant", [it for it in LANGUAGE.variants if it != "grpc-web"])


@dataclass
class Attempt:
    request: object
    #: The number of the shared message, or `None` for a unary RPC.
    message: int | None
    timeout_ms: float
    header: str | None = None


class Node(kv_pb2_grpc.KvServiceServicer, kv_pb2_grpc.PipelineServiceServicer):
    """The first segment of a key selects the behavior. A response has the key's number as its version."""

    def __init__(self, offers, rejects):
        self.offers, self.rejects = offers, rejects
        self.attempts = {}
        self.rejected = 0
        self.released = threading.Event()

    def record(self, request, *attempt):
        self.attempts.setdefault(request.key, []).append(Attempt(request, *attempt))

    def shared(self, call):
        """Returns the message of a call's first attempt."""
        return self.attempts[call.key][0].message if call.key in self.attempts else None

    def has_shared(self):
        return any(attempt.message is not None for attempts in list(self.attempts.values()) for attempt in attempts)

    def unary(self, request, context):
        self.record(request, None, 1000 * context.time_remaining(), dict(context.invocation_metadata()).get("x-caller"))
        if self.offers:
            context.send_initial_metadata([("kvstore-pipeline", "1")])
        if request.key.startswith("slow/"):
            self.released.wait(WAIT_SECONDS)
        return response(request)

    Get = Put = unary

    def Pipeline(self, message, context):
        if self.rejects:
            self.rejected += 1
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "a proxy forbids this method")
        assert len(message.calls) <= 256 and message.ByteSize() <= 128 << 10

        number = next(NUMBERS)
        results = {"slow": [], "broken": []}
        for index, call in enumerate(message.calls):
            request = getattr(kv_pb2, f"{call.method}Request").FromString(call.request)
            self.record(request, number, call.timeout_ms)
            results.get(request.key.split("/")[0], results.setdefault("now", [])).append(result(index, request))

        yield kv_pb2.PipelineResponse(results=reversed(results["now"]))
        if results["broken"]:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the connection broke")
        if results["slow"]:
            self.released.wait(WAIT_SECONDS)
            yield kv_pb2.PipelineResponse(results=results["slow"])


def response(request):
    version = int(request.key.split("/")[1])
    if isinstance(request, kv_pb2.PutRequest):
        return kv_pb2.PutResponse(version=version)
    return kv_pb2.GetResponse(key=request.key, version=version, value="7")


def result(index, request):
    kind = request.key.split("/")[0]
    if kind == "declined":
        return kv_pb2.PipelinedResult(index=index, declined=True)
    if kind not in ("missing", "invalid"):
        return kv_pb2.PipelinedResult(index=index, response=response(request).SerializeToString())

    code, reason = (5, "KEY_NOT_FOUND") if kind == "missing" else (3, "INVALID_JSON")
    status = status_pb2.Status(code=code, message=kind)
    status.details.add().Pack(error_details_pb2.ErrorInfo(domain="kvstore", reason=reason))
    return kv_pb2.PipelinedResult(index=index, status=status)


@contextmanager
def scripted(variant, mode="on", offers=True, rejects=False):
    node = Node(offers, rejects)
    server = grpc.server(ThreadPoolExecutor(512))
    kv_pb2_grpc.add_KvServiceServicer_to_server(node, server)
    kv_pb2_grpc.add_PipelineServiceServicer_to_server(node, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with caller(f"http://127.0.0.1:{port}", mode, variant) as client:
            assert client.run([call("get")]) == ["ok"]
            yield node, client
    finally:
        node.released.set()
        server.stop(None)


def call(method, kind="plain", **options):
    return Call(method, f"{kind}/{next(NUMBERS) + 1}", **options)


def burst(client, *special, count=BURST_CALLS, value="0"):
    """Starts `special` amid plain calls, and checks that each plain call gets its own result."""
    plain = [call(("get", "put")[number % 2], value=value) for number in range(count)]
    client.start([*plain[: count * 3 // 4], *special, *plain[count * 3 // 4 :]])
    for each in plain:
        assert (each.wait(), each.version) == ("ok", int(each.key.split("/")[1]))
    return plain


def bursts():
    yield from range(BURSTS_MAX)
    pytest.fail("the calls never shared a message")


def test_slow_calls_delay_no_other_call_and_keep_their_own_deadlines(variant):
    with scripted(variant) as (node, client):
        for _ in bursts():
            node.released.clear()
            patient, hasty = call("put", "slow"), call("put", "slow", timeout_ms=500)
            plain = burst(client, patient, hasty)
            assert hasty.wait() == "unknown" or hasty.key not in node.attempts
            assert not patient.done.is_set()

            node.released.set()
            assert patient.wait() == "ok"
            message = node.shared(patient)
            if message is not None and message == node.shared(hasty) and message in map(node.shared, plain):
                break

        assert node.attempts[hasty.key][0].timeout_ms <= 500 < 10_000 < node.attempts[patient.key][0].timeout_ms


def test_cancellation_ends_only_its_own_call(variant):
    if variant == "threads":
        pytest.skip("a blocking call cannot be cancelled")

    with scripted(variant) as (node, client):
        for _ in bursts():
            node.released.clear()
            patient, cancelled = call("put", "slow"), call("put", "slow", cancel_ms=200)
            burst(client, patient, cancelled)
            assert cancelled.wait() == "unknown" or cancelled.key not in node.attempts

            node.released.set()
            assert patient.wait() == "ok" and len(node.attempts[patient.key]) == 1
            if node.shared(patient) is not None and node.shared(patient) == node.shared(cancelled):
                break


@pytest.mark.parametrize(
    ("method", "kind", "outcome", "attempts"),
    [("get", "missing", "missing", 1), ("put", "invalid", "failed", 1), ("get", "declined", "ok", 2)],
)
def test_each_call_has_its_own_outcome(variant, method, kind, outcome, attempts):
    with scripted(variant) as (node, client):
        for _ in bursts():
            special = call(method, kind)
            burst(client, special)
            special.wait()
            if node.shared(special) is not None:
                break

        assert special.outcome == outcome
        assert [it.message is None for it in node.attempts[special.key]] == [False, True][:attempts]


def test_write_without_a_result_is_retried_with_its_request_id(variant):
    with scripted(variant) as (node, client):
        for _ in bursts():
            broken = call("put", "broken")
            plain = burst(client, broken)
            assert broken.wait() == "ok"
            if node.shared(broken) is not None:
                break

        first, *later = (attempt.request for attempt in node.attempts[broken.key])
        assert first.request_id and later and all(it == first for it in later)
        assert all(len(node.attempts[it.key]) == 1 for it in plain)


def test_lone_and_large_calls_are_unary_and_large_bursts_are_divided(variant):
    with scripted(variant) as (node, client):
        for _ in bursts():
            large = call("put", value="1" * 5_000)
            burst(client, large, count=300, value="1" * 3_000)
            assert large.wait() == "ok" and node.shared(large) is None
            if node.has_shared():
                break

        lone = call("put")
        assert client.run([lone]) == ["ok"] and node.shared(lone) is None


def test_rejected_rpc_falls_back_to_unary_calls(variant):
    with scripted(variant, rejects=True) as (node, client):
        for _ in bursts():
            burst(client)
            if node.rejected:
                break

        rejected = node.rejected
        burst(client)
        assert node.rejected == rejected


@pytest.mark.parametrize(("mode", "offers"), [("on", False), ("off", True), ("header", True)])
def test_older_nodes_the_option_and_own_headers_prevent_sharing(variant, mode, offers):
    with scripted(variant, mode, offers) as (node, client):
        for _ in range(10):
            burst(client)

        assert not node.has_shared()
        assert {attempts[0].header for attempts in node.attempts.values()} == {"1" if mode == "header" else None}

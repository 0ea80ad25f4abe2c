"""The rules of "Hedging" in clients/SPECIFICATION.md, against scripted nodes and a real cluster."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import grpc
import pytest
from kvstore.v1 import kv_pb2, kv_pb2_grpc
from tests.system.harness import cluster, wait_until

from caller import LANGUAGE, WAIT_SECONDS, Call, caller
from linearizability import violation
from test_cluster import endpoints, leader

#: gRPC-Web has no health checks, and therefore no hedging.
pytestmark = pytest.mark.parametrize("variant", [it for it in LANGUAGE.variants if it != "grpc-web"])
CALLS = 20


class Node(kv_pb2_grpc.KvServiceServicer):
    """Responds with its own number as the version. Calls and health checks wait for their events."""

    def __init__(self, number):
        self.number = number
        self.requests = []
        self.checks = 0
        self.cancelled = 0
        self.rejects = False
        self.serves, self.is_alive = threading.Event(), threading.Event()
        self.resume()

    def freeze(self):
        self.serves.clear()
        self.is_alive.clear()

    def resume(self):
        self.serves.set()
        self.is_alive.set()

    def wait(self, request, context):
        self.requests.append(request)
        self.serves.wait(WAIT_SECONDS)
        self.cancelled += not context.is_active()
        if self.rejects:
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "scripted")

    def Get(self, request, context):
        self.wait(request, context)
        return kv_pb2.GetResponse(key=request.key, version=self.number, value="7")

    def Put(self, request, context):
        self.wait(request, context)
        return kv_pb2.PutResponse(version=self.number)

    def check(self, _request, _context):
        self.checks += 1
        self.is_alive.wait(WAIT_SECONDS)
        return b"\x08\x01"


@contextmanager
def scripted(variant):
    """Yields three nodes, and a client whose current endpoint is the first."""
    with ExitStack() as stack:
        nodes, urls = [Node(number) for number in (1, 2, 3)], []
        for node in nodes:
            server = grpc.server(ThreadPoolExecutor(4 * CALLS))
            kv_pb2_grpc.add_KvServiceServicer_to_server(node, server)
            methods = {"Check": grpc.unary_unary_rpc_method_handler(node.check)}
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)])
            urls.append(f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
            server.start()
            stack.callback(server.stop, None)
            stack.callback(node.resume)

        client = stack.enter_context(caller(",".join(urls), "on", variant))
        # A slow start or the missing GetRing may have moved the client to another endpoint.
        versions = []
        while versions[-5:] != versions[-1:] * 5 or not versions:
            (probe,) = client.start([Call("get", "first")])
            assert probe.wait() == "ok"
            versions.append(probe.version)

        nodes.sort(key=lambda node: (node.number - versions[-1]) % 3)
        for node in nodes:
            node.requests.clear()
            node.checks = 0
        yield nodes, client


def calls():
    return [Call(("get", "put")[number % 2], f"k{number}") for number in range(CALLS)]


def test_calls_finish_at_the_node_that_responds(variant):
    with scripted(variant) as ((first, second, third), client):
        first.freeze()
        second.freeze()
        started = calls()
        assert client.run(started) == ["ok"] * CALLS
        assert {call.version for call in started} == {third.number}

        # Each duplicate has the request id of its first attempt, and the other silent node gets none.
        originals = {request.key: request for request in first.requests}
        assert len(originals) == CALLS and all(request == originals[request.key] for request in third.requests)
        assert second.requests == []

        assert client.run([Call("put", "later")]) == ["ok"]
        assert len(first.requests) == CALLS


def test_slow_node_gets_shared_probes_and_its_calls_are_not_repeated(variant):
    with scripted(variant) as ((first, *others), client):
        first.serves.clear()
        started = client.start(calls())
        wait_until("the node is probed repeatedly", lambda: first.checks >= 4, interval=0.02)
        first.resume()

        assert [call.wait() for call in started] == ["ok"] * CALLS
        assert [node.requests for node in others] == [[], []]


def test_first_attempt_continues_beside_its_hedge(variant):
    with scripted(variant) as ((first, *others), client):
        first.freeze()
        for node in others:
            node.serves.clear()
        (put,) = client.start([Call("put", "k")])
        wait_until("a hedge arrives", lambda: any(node.requests for node in others), interval=0.02)
        first.resume()

        assert (put.wait(), put.version, first.cancelled) == ("ok", first.number, 0)
        assert sum(len(node.requests) for node in others) == 1


def test_rejected_hedge_leaves_the_outcome_of_a_write_unknown(variant):
    with scripted(variant) as ((first, *others), client):
        first.freeze()
        for node in others:
            node.rejects = True
        assert client.run([Call("put", "a"), Call("get", "b")]) == ["unknown", "failed"]
        assert {request.key for node in others for request in node.requests} == {"a", "b"}


def test_calls_outlast_a_frozen_leader_and_stay_linearizable(variant):
    history = []

    def run_bursts():
        for _ in range(10):
            burst = [Call(("get", "put")[it % 2], f"k{it % 3}", str(len(history) + it)) for it in range(CALLS)]
            assert set(client.run(burst)) <= {"ok", "missing"}
            history.extend(burst)

    with cluster(os.environ["KVSTORE"], 3) as nodes, caller(endpoints(nodes, variant), "on", variant) as client:
        run_bursts()
        with leader(nodes).frozen():
            run_bursts()
        # The node now reads the first attempts, which must change nothing.
        run_bursts()

    assert violation(history) is None

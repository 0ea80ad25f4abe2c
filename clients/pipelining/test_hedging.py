"""The rules of "Hedging" in clients/SPECIFICATION.md, against scripted nodes and a real cluster."""

import os
from contextlib import ExitStack, contextmanager

import grpc
import pytest
from tests.system.harness import cluster, wait_until

from caller import LANGUAGE, Call, caller
from linearizability import violation
from scripted import Attempt, Outcome, Request, ScriptedNode, error, response
from test_cluster import endpoints, leader

#: gRPC-Web has no health checks, and therefore no hedging.
pytestmark = pytest.mark.parametrize("variant", [it for it in LANGUAGE.variants if it != "grpc-web"])
CALLS = 20


class Node(ScriptedNode):
    """Responds with its own number as the version."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self.number = number
        self.rejects = False
        self.resume()

    @property
    def requests(self) -> list[Request]:
        return [attempt.request for attempt in self.attempts]

    def freeze(self) -> None:
        self.released.clear()
        self.responsive.clear()

    def is_delayed(self, request: Request) -> bool:
        return not self.released.is_set()

    def outcome(self, attempt: Attempt) -> Outcome:
        return error(grpc.StatusCode.PERMISSION_DENIED) if self.rejects else response(attempt.request, self.number)


@contextmanager
def scripted(variant):
    """Yields three nodes, and a client whose current endpoint is the first."""
    with ExitStack() as stack:
        nodes = [Node(number) for number in (1, 2, 3)]
        urls = [stack.enter_context(node.serving()) for node in nodes]
        client = stack.enter_context(caller(",".join(urls), "on", variant))
        # A slow start or the missing GetRing may have moved the client to another endpoint.
        versions = []
        while versions[-5:] != versions[-1:] * 5 or not versions:
            (probe,) = client.start([Call("get", "first")])
            assert probe.wait() == "ok"
            versions.append(probe.version)

        nodes.sort(key=lambda node: (node.number - versions[-1]) % 3)
        for node in nodes:
            node.attempts.clear()
            node.health_checks = 0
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
        first.released.clear()
        started = client.start(calls())
        wait_until("the node is probed repeatedly", lambda: first.health_checks >= 4, interval=0.02)
        first.resume()

        assert [call.wait() for call in started] == ["ok"] * CALLS
        assert [node.requests for node in others] == [[], []]


def test_first_attempt_continues_beside_its_hedge(variant):
    with scripted(variant) as ((first, *others), client):
        first.freeze()
        for node in others:
            node.released.clear()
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

"""Shows what deploy/haproxy/haproxy.cfg does with nodes that misbehave: tests/system/run deploy/haproxy

Starts HAProxy with that file, on free ports, before three nodes that this program plays, and says what the nodes saw and the client got.
Needs HAProxy and curl.
"""

import pathlib
import subprocess
import sys
import tempfile
import time

from tests.system.deploy.fake_nodes import (
    ANSWER_SECONDS,
    ANSWERS,
    DEGRADED,
    GOES_AWAY,
    REFUSES,
    START_SECONDS,
    Node,
    ask,
    ask_together,
    reason,
)
from tests.system.harness import ROOT, free_ports, listens, require, wait_until

CONFIGURATION = ROOT / "deploy/haproxy/haproxy.cfg"
# Rounds enough for every node to be first in turn.
REQUESTS = 12


class Front:
    """HAProxy before nodes of these manners."""

    def __init__(self, *manners: str) -> None:
        self.nodes = [Node(manner) for manner in manners]

    def __enter__(self) -> Front:
        self.directory = tempfile.TemporaryDirectory()
        self.http, self.grpc = free_ports(2)
        text = CONFIGURATION.read_text(encoding="utf-8")
        for number, node in enumerate(self.nodes, 1):
            http, grpc = node.http.getsockname()[1], node.grpc.getsockname()[1]
            text = text.replace(f"kv-store-node{number}:8080", f"127.0.0.1:{http}")
            text = text.replace(f"kv-store-node{number}:9090", f"127.0.0.1:{grpc}")
            text = text.replace("port 8080", f"port {http}", 1)
        text = text.replace("bind :8080", f"bind 127.0.0.1:{self.http}").replace("bind :9090", f"bind 127.0.0.1:{self.grpc}")
        own = pathlib.Path(self.directory.name, "haproxy.cfg")
        own.write_text(text, encoding="utf-8")
        self.log = open(pathlib.Path(self.directory.name, "log"), "w+", encoding="utf-8")
        self.haproxy = subprocess.Popen(["haproxy", "-db", "-f", own], stderr=self.log, stdout=self.log)

        def has_started() -> bool:
            require(self.haproxy.poll() is None, f"HAProxy exited:\n{log()}")
            return listens(self.http) and listens(self.grpc)

        def log() -> str:
            return pathlib.Path(self.log.name).read_text(encoding="utf-8")

        wait_until(lambda: f"HAProxy listens:\n{log()}", has_started, START_SECONDS, 0.02)
        return self

    def __exit__(self, *_: object) -> None:
        self.haproxy.terminate()
        self.haproxy.wait()
        self.log.close()
        for node in self.nodes:
            node.close()
        self.directory.cleanup()

    def call(self) -> str:
        """The headers of the answer to one gRPC call; none where the connection broke."""
        return subprocess.run(
            ["curl", "--silent", "--include", "--max-time", str(ANSWER_SECONDS), "--http2-prior-knowledge",
             "--header", "content-type: application/grpc", "--header", "te: trailers", "--request", "POST",
             f"http://127.0.0.1:{self.grpc}/kvstore.v1.KvService/Put"],
            stdout=subprocess.PIPE, check=False,
        ).stdout.decode()

    def seen(self) -> list[tuple[str, str, bytes]]:
        return [request for node in self.nodes for request in node.seen]


def requests_reach_every_node_as_they_were_sent() -> None:
    sent = [("PUT", "/api/v1/kv/a%2Fb//c?x=%20", b"x" * 3_000_000), ("POST", "/api/v1/kv/batch", b"y" * 3_000_000), ("GET", "/api/v1/kv/a//b", b"")]
    with Front(ANSWERS, ANSWERS, ANSWERS) as front:
        for _ in range(REQUESTS):
            for method, path, body in sent:
                assert ask(front.http, method, path, body or None) == (200, b"ok"), (method, path)
        assert set(front.seen()) == set(sent) and len(front.seen()) == len(sent) * REQUESTS
        assert all(node.seen for node in front.nodes), [len(node.seen) for node in front.nodes]


def a_node_that_is_down_costs_no_request() -> None:
    for down in range(3):
        manners = [ANSWERS] * 3
        manners[down] = REFUSES
        with Front(*manners) as front:
            answers = ask_together(front.http, 15)
            assert answers == [(200, b"ok")] * 15, answers
            for _ in range(REQUESTS):
                for method in ("PUT", "DELETE", "POST", "GET"):
                    answer = ask(front.http, method, body=b"body" if method != "GET" else None)
                    assert answer == (200, b"ok"), (method, answer)


def a_degraded_node_gets_no_requests() -> None:
    with Front(DEGRADED, ANSWERS, ANSWERS) as front:
        deadline = time.monotonic() + START_SECONDS
        while ask_together(front.http, 15) != [(200, b"ok")] * 15:
            assert time.monotonic() < deadline, "the degraded node still gets requests"


def a_write_that_a_node_has_seen_is_not_repeated() -> None:
    for method in ("PUT", "DELETE", "POST"):
        with Front(GOES_AWAY, GOES_AWAY, GOES_AWAY) as front:
            assert reason(ask(front.http, method, body=b"body")) == (502, "OUTCOME_UNKNOWN"), method
            assert len(front.seen()) == 1, (method, front.seen())


def a_call_that_a_node_has_seen_is_not_repeated() -> None:
    with Front(GOES_AWAY, GOES_AWAY, GOES_AWAY) as front:
        assert front.call() == ""
        assert sum(node.grpc_seen for node in front.nodes) == 1, [node.grpc_seen for node in front.nodes]


def without_nodes_nothing_was_applied() -> None:
    with Front(REFUSES, REFUSES, REFUSES) as front:
        for method in ("PUT", "DELETE", "POST", "GET"):
            assert reason(ask(front.http, method, body=b"body" if method != "GET" else None)) == (503, "NOT_SERVING"), method
        assert front.call() == ""


def main() -> None:
    checks = [
        requests_reach_every_node_as_they_were_sent,
        a_node_that_is_down_costs_no_request,
        a_degraded_node_gets_no_requests,
        a_write_that_a_node_has_seen_is_not_repeated,
        a_call_that_a_node_has_seen_is_not_repeated,
        without_nodes_nothing_was_applied,
    ]
    failed = 0
    for check in checks:
        try:
            check()
        except AssertionError as error:
            failed += 1
            print(f"{check.__name__}: {error}", file=sys.stderr)
    print(f"{len(checks) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()

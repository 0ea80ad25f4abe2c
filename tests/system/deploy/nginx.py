"""Shows what deploy/nginx/nginx.conf does with nodes that misbehave: tests/system/run deploy/nginx

Starts nginx with that file, on free ports, before three nodes that this program plays, and says what the nodes saw and the client got. A node
answers, or goes away once it has read a request, or does not take connections. A second nginx never sees what the first one learnt
about a node. Needs nginx and curl.
"""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs

import pathlib
import re
import subprocess
import sys
import tempfile
import time

from tests.system.deploy.fake_nodes import (
    ANSWER_SECONDS,
    ANSWERS,
    DEGRADED,
    GOES_AWAY,
    LOSES_RACES,
    REFUSES,
    START_SECONDS,
    Node,
    ask,
    ask_together,
    reason,
)
from tests.system.harness import ROOT, free_ports, listens, require, wait_until

CONFIGURATION = ROOT / "deploy/nginx/nginx.conf"
KEYS = ROOT / "src/config/table/serving.rs"
# Rounds enough for every node to be first in turn, for each worker.
REQUESTS = 12
# Idle times are tried this much faster than they are configured.
HASTE = 60


class Front:
    """nginx before nodes of these manners."""

    def __init__(self, *manners, idle=None, delay=0):
        self.nodes = [Node(manner, idle, delay) for manner in manners]

    def __enter__(self):
        self.directory = tempfile.TemporaryDirectory()
        self.http, self.grpc = free_ports(2)
        text = CONFIGURATION.read_text(encoding="utf-8")
        for number, node in enumerate(self.nodes, 1):
            for own, port in (("8080", node.http), ("9090", node.grpc)):
                text = text.replace(f"kv-store-node{number}:{own}", "127.0.0.1:%d" % port.getsockname()[1])
        text = text.replace("listen 8080", f"listen 127.0.0.1:{self.http}").replace("listen 9090", f"listen 127.0.0.1:{self.grpc}")
        # Times of the client's side stay.
        text = re.sub(r"keepalive_timeout (\d+)s", lambda time: f"keepalive_timeout {int(time[1]) * 1000 // HASTE}ms", text)
        text = re.sub(r" /tmp/", f" {self.directory.name}/", text)
        own = pathlib.Path(self.directory.name, "nginx.conf")
        own.write_text(text, encoding="utf-8")
        self.log = open(pathlib.Path(self.directory.name, "log"), "w+", encoding="utf-8")
        # With root's rights the workers would become another user, who may not write to the directory.
        options = "daemon off; user root;"
        self.nginx = subprocess.Popen(["nginx", "-c", own, "-e", "stderr", "-g", options], stderr=self.log)

        def has_started() -> bool:
            require(self.nginx.poll() is None, f"nginx exited:\n{log()}")
            return listens(self.http) and listens(self.grpc)

        def log() -> str:
            return pathlib.Path(self.log.name).read_text(encoding="utf-8")

        wait_until(lambda: f"nginx listens:\n{log()}", has_started, START_SECONDS, 0.02)
        return self

    def __exit__(self, *_):
        self.nginx.terminate()
        self.nginx.wait()
        self.log.close()
        for node in self.nodes:
            node.close()
        self.directory.cleanup()

    def ask(self, method, path="/api/v1/json/key", body=None):
        return ask(self.http, method, path, body)

    def call(self):
        """One gRPC call, without the repetitions of a real client: the headers of the answer. Without a message, because curl takes an answer
        that comes before all was sent for a failure; gRPC clients do not."""
        return subprocess.run(
            ["curl", "--silent", "--include", "--max-time", str(ANSWER_SECONDS), "--http2-prior-knowledge",
             "--header", "content-type: application/grpc", "--header", "te: trailers", "--request", "POST",
             f"http://127.0.0.1:{self.grpc}/kvstore.v1.KvService/Put"],
            stdout=subprocess.PIPE, check=False,
        ).stdout.decode()

    def seen(self):
        return [request for node in self.nodes for request in node.seen]


def requests_reach_every_node_as_they_were_sent():
    sent = [("PUT", "/api/v1/kv/a%2Fb//c?x=%20", b"x" * 3_000_000), ("POST", "/api/v1/kv/batch", b"y" * 3_000_000), ("GET", "/api/v1/kv/a//b", b"")]
    with Front(ANSWERS, ANSWERS, ANSWERS) as front:
        for _ in range(REQUESTS):
            for method, path, body in sent:
                assert front.ask(method, path, body or None) == (200, b"ok"), (method, path)
        assert set(front.seen()) == set(sent) and len(front.seen()) == len(sent) * REQUESTS
        assert all(node.seen for node in front.nodes), [len(node.seen) for node in front.nodes]


def a_node_that_is_down_costs_no_request():
    for down in range(3):
        manners = [ANSWERS] * 3
        manners[down] = REFUSES
        with Front(*manners) as front:
            for _ in range(REQUESTS):
                for method in ("PUT", "DELETE", "POST", "GET"):
                    answer = front.ask(method, body=b"body" if method != "GET" else None)
                    assert answer == (200, b"ok"), (method, answer)
            assert len(front.seen()) == 4 * REQUESTS
            assert all(body == b"body" for method, _, body in front.seen() if method != "GET")


def a_degraded_node_costs_no_request() -> None:
    for method in ("PUT", "DELETE", "POST", "PATCH", "GET"):
        with Front(DEGRADED, ANSWERS, ANSWERS) as front:
            body = b"" if method == "GET" else b"body"
            for _ in range(REQUESTS):
                assert front.ask(method, body=body or None) == (200, b"ok"), method
            degraded, *healthy = front.nodes
            assert 0 < len(degraded.seen) < REQUESTS // 3, (method, degraded.seen)
            assert [seen for node in healthy for _, _, seen in node.seen] == [body] * REQUESTS, method


def a_write_that_a_node_has_seen_is_not_repeated():
    for method in ("PUT", "DELETE", "POST"):
        with Front(GOES_AWAY, GOES_AWAY, GOES_AWAY) as front:
            assert reason(front.ask(method, body=b"body")) == (504, "OUTCOME_UNKNOWN"), method
            assert len(front.seen()) == 1, (method, front.seen())
    # Nor when it is the second node that it was sent to.
    with Front(REFUSES, GOES_AWAY, GOES_AWAY) as front:
        assert reason(front.ask("PUT", body=b"body")) == (504, "OUTCOME_UNKNOWN")
        assert len(front.seen()) == 1, front.seen()


def a_call_that_a_node_has_seen_is_not_repeated():
    with Front(GOES_AWAY, GOES_AWAY, GOES_AWAY) as front:
        answer = front.call()
        assert "grpc-status: 14" in answer and answer.startswith("HTTP/2 200"), answer
        assert sum(node.grpc_seen for node in front.nodes) == 1, [node.grpc_seen for node in front.nodes]


def a_read_goes_on_to_a_node_that_answers():
    with Front(GOES_AWAY, GOES_AWAY, ANSWERS) as front:
        for _ in range(REQUESTS):
            assert front.ask("GET") == (200, b"ok")


def without_nodes_nothing_was_applied():
    with Front(REFUSES, REFUSES, REFUSES) as front:
        for method in ("PUT", "DELETE", "POST", "GET"):
            assert reason(front.ask(method, body=b"body" if method != "GET" else None)) == (503, "NOT_SERVING"), method
        answer = front.call()
        assert "grpc-status: 14" in answer, answer


def an_idle_connection_is_closed_by_nginx_first():
    default = re.search(r'"kvstore.http1.idle-timeout",\s*"(\d+)s"', KEYS.read_text(encoding="utf-8"))
    idle, delay = int(default[1]) / HASTE, 0.2
    with Front(ANSWERS, ANSWERS, ANSWERS, idle=idle, delay=delay) as front:
        for _ in range(4):
            answers = ask_together(front.http, 15)
            assert answers == [(200, b"ok")] * 15, answers
            # The nodes have closed the connections, but nginx does not know it yet.
            time.sleep(idle + delay / 2)


def a_lost_race_takes_no_node_out_of_the_choice():
    with Front(LOSES_RACES, LOSES_RACES, LOSES_RACES) as front:
        answers = [reason(front.ask("PUT", body=b"body")) for _ in range(4 * REQUESTS)]
        assert set(answers) == {(200, b"ok"), (504, "OUTCOME_UNKNOWN")}, answers


def main():
    checks = [
        requests_reach_every_node_as_they_were_sent,
        a_node_that_is_down_costs_no_request,
        a_degraded_node_costs_no_request,
        a_write_that_a_node_has_seen_is_not_repeated,
        a_call_that_a_node_has_seen_is_not_repeated,
        a_read_goes_on_to_a_node_that_answers,
        without_nodes_nothing_was_applied,
        an_idle_connection_is_closed_by_nginx_first,
        a_lost_race_takes_no_node_out_of_the_choice,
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

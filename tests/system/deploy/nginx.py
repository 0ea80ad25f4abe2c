"""Tests the configurations in deploy/nginx with faulty nodes, and with streams to a real node. Needs nginx and curl.

The faulty nodes are scripted: a node responds, closes the connection after it has read a request, or rejects connections. Each check
starts its own nginx on free ports, so that no check sees the failure state of another.
"""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs

import argparse
import asyncio
import functools
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.system import harness
from tests.system.clients import multiplex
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
from tests.system.harness import ROOT, free_ports, listens, require, run, wait_until

CONFIGURATIONS = ROOT / "deploy/nginx"
KEYS = ROOT / "src/config/table/serving.rs"
# Rounds enough for every node to be first in turn, for each worker.
REQUESTS = 12
# Idle times are tried this much faster than they are configured.
HASTE = 60
# The limit of tests/cluster/operations/revocation.rs. A stopping node would otherwise wait 15 s for its streams.
STREAM_END_SECONDS = 5
STREAM_TIMEOUT = 60


@contextmanager
def nginx(configuration: str, upstreams: Sequence[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Runs nginx before three nodes with these HTTP and gRPC ports, and yields its own ports."""
    http, grpc = free_ports(2)
    text = (CONFIGURATIONS / configuration).read_text(encoding="utf-8")
    for number, ports in enumerate(upstreams, 1):
        for default, port in zip(("8080", "9090"), ports):
            text = text.replace(f"kv-store-node{number}:{default}", f"127.0.0.1:{port}")
    text = text.replace("listen 8080", f"listen 127.0.0.1:{http}").replace("listen 9090", f"listen 127.0.0.1:{grpc}")
    # The timeouts on the client's side stay.
    text = re.sub(r"keepalive_timeout (\d+)s", lambda time: f"keepalive_timeout {int(time[1]) * 1000 // HASTE}ms", text)

    with tempfile.TemporaryDirectory() as directory:
        own, log = Path(directory, "nginx.conf"), Path(directory, "log")
        own.write_text(text.replace(" /tmp/", f" {directory}/"), encoding="utf-8")
        # With root's rights the workers would become another user, who may not write to the directory.
        command = ["nginx", "-c", str(own), "-e", "stderr", "-g", "daemon off; user root;"]
        with log.open("w") as output, subprocess.Popen(command, stderr=output) as process:

            def has_started() -> bool:
                require(process.poll() is None, f"nginx exited:\n{log.read_text()}")
                return listens(http) and listens(grpc)

            try:
                wait_until(lambda: f"nginx listens:\n{log.read_text()}", has_started, START_SECONDS, 0.02)
                yield http, grpc
            finally:
                process.terminate()


class Front:
    """nginx before nodes of these manners."""

    def __init__(self, *manners, idle=None, delay=0):
        self.nodes = [Node(manner, idle, delay) for manner in manners]

    def __enter__(self):
        self.stack = ExitStack()
        for node in self.nodes:
            self.stack.callback(node.close)
        upstreams = [(node.http.getsockname()[1], node.grpc.getsockname()[1]) for node in self.nodes]
        self.http, self.grpc = self.stack.enter_context(nginx("nginx.conf", upstreams))
        return self

    def __exit__(self, *_):
        self.stack.close()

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


@dataclass
class ProxiedNode:
    """A real node, with a channel through nginx and the token of a user."""

    node: harness.Node
    channel: Any
    token: str
    cli: Callable[..., str]

    async def open_stream(self) -> multiplex.Stream:
        stream = multiplex.Stream(self.channel, [("authorization", f"Bearer {self.token}")])
        require(await stream.is_accepted(), "the response headers did not precede the first message")
        return stream


async def exchange(stream: multiplex.Stream, keys: Sequence[str]) -> list[Any]:
    """Puts the keys in one message, and returns the results that arrive before the stream ends."""
    results: list[Any] = []
    await stream.send(multiplex.puts(keys))
    while len(results) < len(keys) and (more := await stream.receive()):
        results += more
    return results


async def require_end(proxied: ProxiedNode, cause: Callable[[], object], expected: tuple[str, str], at_next_call: bool = False) -> None:
    """Checks that `cause` ends an idle and a busy stream in time, and that the node's status passes nginx."""
    idle, busy = await proxied.open_stream(), await proxied.open_stream()

    async def load() -> None:
        while await exchange(busy, ["a", "b"]):
            pass
        if at_next_call:
            require(not any(it.response for it in await exchange(idle, ["a"])), "the idle stream ran another call")
        require(not await idle.receive(), "the idle stream returned a further result")

    require(await exchange(idle, ["a"]) and await exchange(busy, ["a"]), "a stream returned no result")
    ends = asyncio.create_task(load())
    await asyncio.to_thread(cause)
    started = time.monotonic()
    await ends
    seconds, statuses = time.monotonic() - started, [await idle.status(), await busy.status()]
    require(statuses == [expected] * 2, f"the idle and the busy stream ended with {statuses}")
    require(seconds < STREAM_END_SECONDS, f"the streams ended after {seconds:.1f} s")


async def a_stream_returns_results_before_it_is_half_closed(proxied: ProxiedNode) -> None:
    stream, results = await proxied.open_stream(), []
    for count in (1, 128, 1):
        results += await exchange(stream, [f"k{number}" for number in range(count)])
    require(sorted(it.index for it in results if it.response) == list(range(130)), f"the results were {results}")

    await stream.send(multiplex.gets(["k0"]))
    await stream.call.done_writing()
    require(len(await stream.receive()) == 1 and not await stream.receive(), "the last call has no single result")
    require(await stream.status() == ("OK", ""), f"the stream ended with {await stream.status()}")


async def revoking_a_token_ends_its_streams(proxied: ProxiedNode) -> None:
    # A node checks the credential before each call, so an idle stream ends at its next call or at its idle timeout.
    expected = ("UNAUTHENTICATED", "BAD_CREDENTIAL")
    await require_end(proxied, lambda: proxied.cli("token", "revoke", proxied.token), expected, at_next_call=True)


async def a_stopping_node_ends_its_streams(proxied: ProxiedNode) -> None:
    await require_end(proxied, lambda: proxied.node.process.send_signal(signal.SIGTERM), ("UNAVAILABLE", "NOT_SERVING"))
    require(await asyncio.to_thread(proxied.node.process.wait, STREAM_END_SECONDS) == 0, "the node did not stop cleanly")


def with_real_node(binary: str, configuration: str, check: Callable[[ProxiedNode], Awaitable[None]]) -> None:
    with tempfile.TemporaryDirectory(prefix="kvstore-") as directory, ExitStack() as stack:
        home, has_tls = Path(directory), configuration == "secure.conf"
        run(binary, "cert", "create", f"--out={home}/security", "node=127.0.0.1")
        node, admin = harness.Node("node", home, home), home / "security/admin"
        node.tls = harness.client_tls(admin)
        # nginx.conf connects without TLS, which a node with users accepts only if security is optional.
        settings = [f"kvstore.security.dir={home}/security/node", f"kvstore.security.required={str(has_tls).lower()}"]
        node.start(harness.serve_command(binary, node, [node], settings), stack)
        stack.enter_context(harness.logs_on_failure([node]))
        harness.wait_ready([node])

        def cli(*arguments: str) -> str:
            return run(binary, *arguments, f"--endpoint={node.grpc_url}", f"--security={admin}")

        cli("user", "set", "ada", "--role=admin")
        cli("token", "create", "ada", f"--out={home}/ada")
        _, port = stack.enter_context(nginx(configuration, [(node.http_port, node.peer_port)] * 3))

        async def connect_and_check() -> None:
            async with multiplex.connect(port, admin / "ca.crt" if has_tls else None) as channel, asyncio.timeout(STREAM_TIMEOUT):
                await check(ProxiedNode(node, channel, (home / "ada/token").read_text().strip(), cli))

        asyncio.run(connect_and_check())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default = os.environ.get("KVSTORE", str(ROOT / "target/debug/kvstore"))
    parser.add_argument("kvstore", nargs="?", type=os.path.abspath, default=default, help="the binary (default: $KVSTORE)")
    binary = parser.parse_args().kvstore

    scripted = [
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
    checks: dict[str, Callable[[], None]] = {check.__name__: check for check in scripted}
    for configuration in ("nginx.conf", "secure.conf"):
        for check in (a_stream_returns_results_before_it_is_half_closed, revoking_a_token_ends_its_streams, a_stopping_node_ends_its_streams):
            checks[f"{check.__name__} ({configuration})"] = functools.partial(with_real_node, binary, configuration, check)

    failed = 0
    for name, run_check in checks.items():
        try:
            run_check()
        except (AssertionError, TimeoutError, subprocess.TimeoutExpired) as error:
            failed += 1
            print(f"{name}: {error!r}", file=sys.stderr)
    print(f"{len(checks) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()

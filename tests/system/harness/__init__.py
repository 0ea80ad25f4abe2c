"""The process harness for system tests and benchmarks. Needs Linux and setpriv.

    with cluster("target/debug/kvstore", size=3) as nodes, nodes[0].frozen():
        wait_until("a read completes", lambda: nodes[1].request("/api/v1/json/missing")[0] == 404)
"""

import http.client
import itertools
import json
import os
import random
import re
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
SETUP_TIMEOUT = 90.0
PROBE_TIMEOUT = 3.0
NETWORK_ERRORS = (OSError, http.client.HTTPException)
READINESS_PATH = "/actuator/health/readiness"
METRICS_PATH = "/actuator/prometheus"

# Below the ephemeral range, so that no outgoing connection takes a port before its node listens on it.
PORTS = itertools.count(random.randrange(10_000, 30_000))
# A signal handler can set this event to make the waits of all threads fail.
INTERRUPTED = threading.Event()


class Failure(AssertionError):
    """A command failed, or an expected condition did not hold."""


def require(condition: object, failure: str) -> None:
    if not condition:
        raise Failure(failure)


def sleep(seconds: float) -> None:
    require(not INTERRUPTED.wait(seconds), "interrupted")


def wait_until[T](
    what: str | Callable[[], str],
    condition: Callable[[], T | None],
    timeout: float = SETUP_TIMEOUT,
    interval: float = 0.2,
    retry_on: tuple[type[Exception], ...] = (),
) -> T:
    """Returns the first true result of `condition`. An error in `retry_on` counts as false.

    If `what` is a function, it is called after the timeout, so that the message can include the last state.
    """
    deadline = time.monotonic() + timeout
    while True:
        last_error = None
        try:
            if result := condition():
                return result
        except retry_on as error:
            last_error = error

        if time.monotonic() >= deadline:
            raise Failure(f"timed out waiting until {what() if callable(what) else what}") from last_error
        sleep(interval)


def free_port() -> int:
    for port in itertools.islice(PORTS, 1_000):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise Failure("no free port")


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def client_tls(directory: Path) -> ssl.SSLContext:
    """Returns a context with the CA and the certificate in a directory of `kvstore cert create`."""
    context = ssl.create_default_context(cafile=directory / "ca.crt")
    context.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    return context


def run(*command: str | Path) -> str:
    """Runs a command to its end and returns its output."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"{command[0]} failed: {result.stderr.strip()}")
    return result.stdout


@contextmanager
def child(command: list[str], environment: Mapping[str, str] | None = None, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a process until the block ends or the calling thread exits. It inherits only PATH, and therefore no settings."""
    guarded = ["setpriv", "--pdeathsig=KILL", *command]
    environment = {"PATH": os.environ["PATH"], **(environment or {})}
    with subprocess.Popen(guarded, env=environment, text=True, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


class Node:
    """A server process with its own directory, log and ports, which all outlast a restart."""

    process: subprocess.Popen[str]
    # If this is set, requests use HTTPS.
    tls: ssl.SSLContext | None = None

    def __init__(self, name: str, home: Path, logs: Path, host: str = "127.0.0.1") -> None:
        self.name = name
        self.host = host
        self.directory = home / name
        self.log = logs / f"{name}.log"
        self.http_port = free_port()
        self.peer_port = free_port()

        self.directory.mkdir(exist_ok=True)
        self.log.write_text("")

    def start(self, command: list[str], stack: ExitStack, environment: Mapping[str, str] | None = None) -> None:
        """Starts the process, which is killed when the stack closes."""
        with self.log.open("a") as log:
            self.process = stack.enter_context(child(command, environment, cwd=self.directory, stdout=log, stderr=log))

    def stop(self, how: signal.Signals = signal.SIGTERM, timeout: float = SETUP_TIMEOUT) -> int:
        """Signals the process and returns its exit status."""
        self.process.send_signal(how)
        return self.process.wait(timeout)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspends the process until the block ends. Its connections stay open."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def log_tail(self, characters: int) -> str:
        return self.log.read_text(errors="replace")[-characters:].strip()

    def require_running(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} exited: {self.log_tail(300)}")

    @property
    def grpc_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.host}:{self.peer_port}"

    @property
    def http_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.host}:{self.http_port}"

    def connect(self, timeout: float = PROBE_TIMEOUT) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(self.host, self.http_port, timeout=timeout, context=self.tls)
        return http.client.HTTPConnection(self.host, self.http_port, timeout=timeout)

    def request(self, path: str, body: object = None) -> tuple[int, bytes]:
        """Sends a GET, or a POST if there is a body. The status is 0 if the node does not respond."""
        with closing(self.connect()) as connection:
            try:
                if body is None:
                    connection.request("GET", path)
                else:
                    connection.request("POST", path, json.dumps(body))
                response = connection.getresponse()
                return response.status, response.read()
            except NETWORK_ERRORS:
                return 0, b""

    def query(self, path: str, body: object = None) -> dict[str, Any]:
        """Returns the JSON response, or an empty object after an error."""
        status, text = self.request(path, body)
        return json.loads(text) if status == 200 else {}

    def metric(self, name: str) -> float:
        """Returns the sum of a kvstore metric over its labels. Fails if the node does not report the metric."""
        return sum_metric(self.request(METRICS_PATH)[1].decode(), name, self.name)


def sum_metric(scrape: str, name: str, node_name: str) -> float:
    """Like Node.metric, for a scrape that the caller has fetched, for example over TLS."""
    values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", scrape, re.MULTILINE)
    require(values, f"{node_name} does not report {name}")
    return sum(map(float, values))


def serve_command(binary: str, node: Node, members: Sequence[Node], settings: Sequence[str] = ()) -> list[str]:
    """Returns the command for a kvstore node, which is standalone if it is the only member. A setting is KEY=VALUE."""
    addresses = ",".join(f"{member.name}={member.host}:{member.peer_port}" for member in members)
    return [
        os.path.abspath(binary),
        "serve",
        f"--node-id={node.name}",
        f"--port={node.http_port}",
        f"--grpc-port={node.peer_port}",
        *([f"--members={addresses}"] if len(members) > 1 else []),
        "--data-dir=data",
        "--set=logging.file.path=",
        *(f"--set={setting}" for setting in settings),
    ]


def wait_ready(nodes: Sequence[Node], timeout: float = SETUP_TIMEOUT) -> None:
    """Waits until the kvstore nodes are ready. Fails as soon as a node exits."""

    def are_ready() -> bool:
        for node in nodes:
            node.require_running()
        return all(node.request(READINESS_PATH)[0] == 200 for node in nodes)

    wait_until("all nodes are ready", are_ready, timeout)


@contextmanager
def logs_on_failure(nodes: Sequence[Node]) -> Iterator[None]:
    """Prints the end of each node's log if the block fails."""
    try:
        yield
    except BaseException:
        for node in nodes:
            print(f"--- log of {node.name} ---\n{node.log_tail(10_000)}", file=sys.stderr)
        raise


@contextmanager
def cluster(
    binary: str, size: int = 1, settings: Sequence[str] = (), parent: Path | None = None, timeout: float = SETUP_TIMEOUT
) -> Iterator[list[Node]]:
    """Runs ready kvstore nodes in a temporary directory below `parent` until the block ends. Prints their logs after a failure."""
    with tempfile.TemporaryDirectory(prefix="kvstore-", dir=parent) as home, ExitStack() as stack:
        nodes = [Node(f"n{index}", Path(home), Path(home)) for index in range(size)]
        with logs_on_failure(nodes):
            for node in nodes:
                node.start(serve_command(binary, node, nodes, settings), stack)
            wait_ready(nodes, timeout)
            yield nodes

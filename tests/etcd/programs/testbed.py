"""Runs kvstore and etcd clusters, and the programs that use them, on loopback ports. benches/etcd.py also uses this."""

import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.etcd.programs import tools
from tests.system.harness import (
    NETWORK_ERRORS,
    PROBE_TIMEOUT,
    SETUP_TIMEOUT,
    Failure,
    Node,
    child,
    free_port,
    require,
    serve_command,
    wait_ready,
    wait_until,
)

SYSTEMS = ("kvstore", "etcd")


def expect(actual: object, expected: object, what: str) -> None:
    require(actual == expected, f"{what}: expected {expected!r:.2000}, got {actual!r:.2000}")


def http_request(port: int, path: str, body: object = None) -> tuple[int, bytes]:
    """Sends a GET, or a POST if there is a body. The status is 0 if nothing responds on the port."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PROBE_TIMEOUT)) as connection:
        try:
            if body is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(body))
            response = connection.getresponse()
            return response.status, response.read()
        except NETWORK_ERRORS:
            return 0, b""


def execute(command: Sequence[str | Path], stdin: str = "", timeout: float = SETUP_TIMEOUT) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, without the settings in the caller's environment."""
    environment = {"PATH": os.environ["PATH"]}
    try:
        return subprocess.run(
            command, input=stdin, env=environment, capture_output=True, text=True, errors="replace", timeout=timeout, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{describe(command)} did not end within {timeout:.0f} s") from error


def output(command: Sequence[str | Path], stdin: str = "", timeout: float = SETUP_TIMEOUT) -> str:
    """Returns the output of a command that must succeed."""
    result = execute(command, stdin, timeout)
    require(result.returncode == 0, f"{describe(command)} failed: {result.stdout[-1000:]}{result.stderr[-2000:]}")
    return result.stdout


def expect_failure(command: Sequence[str | Path], message: str, stdin: str = "") -> None:
    result = execute(command, stdin)
    require(result.returncode != 0, f"{describe(command)} succeeded, but should fail with {message!r}")
    require(message in result.stderr, f"{describe(command)} should fail with {message!r}, but printed {result.stderr}")


def describe(command: Sequence[str | Path]) -> str:
    return " ".join(map(str, command))[:500]


class Member(Node):
    """A kvstore node or an etcd member, with the port of the etcd API."""

    def __init__(self, name: str, home: Path) -> None:
        super().__init__(name, home, home)
        self.etcd_port = free_port()
        self.address = f"127.0.0.1:{self.etcd_port}"
        self.url = f"http://{self.address}"

    def is_running(self) -> bool:
        return self.process.poll() is None

    def is_healthy(self) -> bool:
        self.require_running()
        return http_request(self.etcd_port, "/health")[0] == 200

    def is_leader(self) -> bool:
        status, text = http_request(self.etcd_port, "/v3/maintenance/status", {})
        if status != 200:
            return False

        response = json.loads(text)
        return bool(response.get("leader") == response["header"]["member_id"])


@dataclass
class Cluster:
    members: list[Member]

    def running(self) -> list[Member]:
        return [member for member in self.members if member.is_running()]

    def urls(self) -> str:
        return ",".join(member.url for member in self.members)

    def etcdctl(self) -> Etcdctl:
        return Etcdctl(f"--endpoints={','.join(member.url for member in self.running())}")

    def kvstore(self, *arguments: str) -> list[str]:
        """Returns a kvstore command that connects to the native port."""
        return [tools.kvstore(), *arguments, *(f"--endpoint=http://127.0.0.1:{member.peer_port}" for member in self.running())]

    def wait_healthy(self) -> None:
        wait_until("all running members are healthy", lambda: all(member.is_healthy() for member in self.running()))

    def leader(self) -> Member:
        leaders: list[Member] = []

        def has_one_leader() -> bool:
            leaders[:] = [member for member in self.running() if member.is_leader()]
            return len(leaders) == 1

        wait_until("the cluster has one leader", has_one_leader)
        return leaders[0]

    def crash_leader(self) -> None:
        """Kills the leader, and waits until its successor serves requests."""
        self.leader().stop(signal.SIGKILL)
        self.leader()
        self.wait_healthy()

    def kill(self) -> None:
        for member in self.running():
            member.stop(signal.SIGKILL)


class Etcdctl:
    """etcdctl with fixed connection flags."""

    def __init__(self, *flags: str) -> None:
        self.flags = flags

    def command(self, *arguments: str) -> list[str]:
        # The default timeouts of 2 s and 5 s are too short for a busy CI machine.
        return [str(tools.etcd_tool("etcdctl")), "--dial-timeout=30s", "--command-timeout=30s", *self.flags, *arguments]

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        return output(self.command(*arguments), stdin).strip()

    def json(self, *arguments: str) -> Any:
        return json.loads(self("--write-out=json", *arguments))

    def value(self, key: str) -> str:
        return self("get", "--print-value-only", key)

    def revision(self) -> int:
        return int(self.json("get", "any key")["header"]["revision"])

    def count(self, prefix: str) -> int:
        return int(self.json("get", "--prefix", "--limit=1", prefix).get("count", 0))

    def grant(self, ttl: int) -> str:
        """Grants a lease, and returns its id in the hexadecimal form that etcdctl accepts."""
        return self("lease", "grant", str(ttl)).split()[1]


@dataclass
class Program:
    """A background process. Its standard output and standard error go to separate files."""

    process: subprocess.Popen[str]
    stdout: Path
    stderr: Path

    def lines(self) -> list[str]:
        """Returns the complete lines of the standard output."""
        return self.stdout.read_text(errors="replace").split("\n")[:-1]

    def require_running(self) -> None:
        require(self.process.poll() is None, f"{self.stdout.stem} exited with code {self.process.returncode}")

    def wait_for_lines(self, count: int) -> list[str]:
        def has_lines() -> bool:
            if len(self.lines()) >= count:
                return True
            self.require_running()
            return False

        wait_until(f"{self.stdout.stem} prints {count} lines", has_lines)
        return self.lines()

    def wait(self) -> int:
        wait_until(f"{self.stdout.stem} exits", lambda: self.process.poll() is not None)
        return self.process.returncode

    def interrupt(self) -> int:
        self.process.send_signal(signal.SIGINT)
        return self.wait()


@dataclass
class Testbed:
    """A temporary directory and the processes in it, which end when the stack closes."""

    system: str
    home: Path
    stack: ExitStack

    def cluster(self, size: int, name: str = "store", settings: Sequence[str] = ()) -> Cluster:
        """Starts a cluster of the system under test. The settings are KEY=VALUE for kvstore, and flags for etcd."""
        start = self.kvstore_cluster if self.system == "kvstore" else self.etcd_cluster
        return start(size, name, settings)

    def kvstore_cluster(self, size: int, name: str, settings: Sequence[str] = ()) -> Cluster:
        members = [Member(f"{name}{index}", self.home) for index in range(size)]
        for member in members:
            command = serve_command(tools.kvstore(), member, members, [f"kvstore.etcd.port={member.etcd_port}", *settings])
            member.start([*command, "--etcd"], self.stack)

        wait_ready(members)
        return Cluster(members)

    def etcd_cluster(self, size: int, name: str, flags: Sequence[str] = (), binary: Path | None = None) -> Cluster:
        members = [Member(f"{name}{index}", self.home) for index in range(size)]
        peers = {member.name: f"http://127.0.0.1:{member.peer_port}" for member in members}
        for member in members:
            command = [
                str(binary or tools.etcd_tool("etcd")),
                f"--name={member.name}",
                "--data-dir=data",
                f"--listen-client-urls={member.url}",
                f"--advertise-client-urls={member.url}",
                f"--listen-peer-urls={peers[member.name]}",
                f"--initial-advertise-peer-urls={peers[member.name]}",
                f"--initial-cluster={','.join(f'{peer}={url}' for peer, url in peers.items())}",
            ]
            member.start([*command, *flags], self.stack)

        wait_until("all etcd members are healthy", lambda: all(member.is_healthy() for member in members))
        return Cluster(members)

    def start(self, name: str, command: Sequence[str | Path]) -> Program:
        stdout = self.home / f"{name}.out"
        stderr = self.home / f"{name}.log"
        with stdout.open("x") as out, stderr.open("x") as errors:
            process = child(list(map(str, command)), cwd=self.home, stdin=subprocess.DEVNULL, stdout=out, stderr=errors)
            return Program(self.stack.enter_context(process), stdout, stderr)


@contextmanager
def testbed(system: str, parent: Path | None = None) -> Iterator[Testbed]:
    """Provides an empty testbed until the block ends. Prints the end of each log after a failure."""
    assert system in SYSTEMS
    with tempfile.TemporaryDirectory(prefix=f"{system}-", dir=parent) as directory, ExitStack() as stack:
        home = Path(directory)
        try:
            yield Testbed(system, home, stack)
        except Exception:
            for log in sorted([*home.glob("*.log"), *home.glob("*.out")]):
                if tail := log.read_text(errors="replace")[-2000:].strip():
                    print(f"--- {log.name} ---\n{tail}", file=sys.stderr)
            raise

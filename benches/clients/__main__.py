"""Compares plain gets and puts through each client library with those of etcd and Redis. See benches/README.md."""

import argparse
import os
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
from tests.system.harness import ROOT, Failure, Node, child, cluster, require, wait_until

TARGET = HERE / "target"
WORKLOADS = ("get", "put")
TIMEOUT = 120.0


class Row(NamedTuple):
    """One of our clients against a rival's. One node is compared with Redis, and three nodes with etcd."""

    client: str
    nodes: int
    rival: str
    #: Seconds of unmeasured load for each workload, so that a JIT compiler can finish.
    warm_up: float = 0.5


ROWS = (
    Row("go", 3, "etcd"),
    Row("go", 1, "go-redis"),
    Row("go", 1, "rueidis"),
    Row("node", 1, "ioredis", 2),
    Row("node", 3, "etcd3", 2),
    Row("python", 1, "redis-py"),
    Row("python-threads", 1, "redis-py"),
    Row("java", 3, "jetcd", 8),
    Row("rust", 1, "redis-rs"),
)


class Sample(NamedTuple):
    rate: float
    client_us: float
    server_us: float


def build(directory: Path, *command: str | Path) -> None:
    subprocess.run(command, cwd=directory, check=True, stdout=sys.stderr)


# Each function builds a language's load generator, and returns the command that runs it for a library.


def go() -> Callable[[str], list[str]]:
    build(HERE / "go", "go", "build", "-o", TARGET / "load-go", ".")
    return lambda _: [str(TARGET / "load-go")]


def node() -> Callable[[str], list[str]]:
    for directory in (ROOT / "clients/typescript", HERE / "node"):
        build(directory, "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    build(ROOT / "clients/typescript", "npx", "tsc")
    return lambda _: ["node", str(HERE / "node/load.mjs")]


def python(variant: str = "asyncio") -> Callable[[str], list[str]]:
    build(HERE, sys.executable, "-m", "venv", TARGET / "venv")
    build(HERE, TARGET / "venv/bin/pip", "install", "--quiet", "redis[hiredis]~=8.2", ROOT / "clients/python")
    return lambda _: [str(TARGET / "venv/bin/python"), str(HERE / "python/load.py"), variant]


def java() -> Callable[[str], list[str]]:
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    own = ROOT / "clients/java/kvstore-client"
    commands = {}
    for name, project in (("Kvstore", own), ("Etcd", HERE / "java")):
        listing = TARGET / f"{name}.classpath"
        build(project, "mvn", "-q", "-B", "compile", goal, "-DincludeScope=runtime", f"-Dmdep.outputFile={listing}")

        class_path = f"{TARGET / name}:{project / 'target/classes'}:{listing.read_text().strip()}"
        build(HERE / "java/src/bench", "javac", "-cp", class_path, "-d", TARGET / name, "Load.java", f"{name}Load.java")
        commands[name] = ["java", "-Xms512m", "-Xmx512m", "-cp", class_path, f"bench.{name}Load"]
    return lambda library: commands["Etcd" if library == "jetcd" else "Kvstore"]


def rust() -> Callable[[str], list[str]]:
    build(HERE / "rust", "cargo", "build", "--quiet", "--locked", "--release", "--examples", "--target-dir", TARGET)
    return lambda _: [str(TARGET / "release/examples/load")]


BUILDERS: dict[str, Callable[[], Callable[[str], list[str]]]] = {
    "go": go,
    "node": node,
    "python": python,
    "python-threads": lambda: python("threads"),
    "java": java,
    "rust": rust,
}


@contextmanager
def rival_servers(count: int, etcd: str) -> Iterator[list[Node]]:
    """Runs Redis or an etcd cluster, which both sync every write."""
    with tempfile.TemporaryDirectory(prefix="rival-") as home, ExitStack() as stack:
        nodes = [Node(f"n{index}", Path(home), Path(home)) for index in range(count)]
        peers = {it.name: f"http://{it.host}:{it.peer_port}" for it in nodes}
        for it in nodes:
            url = f"http://{it.host}:{it.http_port}"
            member = [etcd, f"--name={it.name}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
            member += [f"--listen-peer-urls={peers[it.name]}", f"--initial-advertise-peer-urls={peers[it.name]}"]
            member += ["--initial-cluster=" + ",".join(f"{name}={peer}" for name, peer in peers.items())]
            redis = ["redis-server", "--bind", it.host, "--port", str(it.http_port), "--save", ""]
            it.start([*redis, "--appendonly", "yes", "--appendfsync", "always"] if count == 1 else member, stack)

        def is_ready(server: Node) -> bool:
            server.require_running()
            return "Ready to accept" in server.log_tail(500) if count == 1 else server.request("/health")[0] == 200

        wait_until("the rival's servers are ready", lambda: all(map(is_ready, nodes)))
        yield nodes


def cpu_seconds(*processes: subprocess.Popen[str]) -> float:
    stats = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


class Generator:
    """A load generator with its servers. It stores all keys, and then answers `WORKLOAD MILLISECONDS CALLERS` with `CALLS SECONDS`."""

    def __init__(self, command: list[str], library: str, servers: list[Node], stack: ExitStack) -> None:
        self.library = library
        self.servers = [server.process for server in servers]
        ports = [it.peer_port if library.startswith("kvstore") else it.http_port for it in servers]
        arguments = [library, *(f"127.0.0.1:{port}" for port in ports)]
        self.process = stack.enter_context(child(command + arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.read_line()

    def read_line(self) -> str:
        assert self.process.stdout
        require(select.select([self.process.stdout], [], [], TIMEOUT)[0], f"{self.library} did not respond")
        line: str = self.process.stdout.readline()
        require(line, f"{self.library} failed; see its error above")
        return line

    def measure(self, workload: str, seconds: float, callers: int) -> Sample:
        client, servers = cpu_seconds(self.process), cpu_seconds(*self.servers)
        print(workload, round(seconds * 1000), callers, file=self.process.stdin, flush=True)
        calls, elapsed = map(float, self.read_line().split())

        client, servers = cpu_seconds(self.process) - client, cpu_seconds(*self.servers) - servers
        return Sample(calls / elapsed, client / calls * 1e6, servers / calls * 1e6)


def compare(row: Row, generators: list[Generator], callers: int, options: argparse.Namespace) -> None:
    """Alternates between our client, the same without pipelining, and the rival's, and prints a line for each workload."""
    for workload in WORKLOADS:
        samples: dict[Generator, list[Sample]] = {generator: [] for generator in generators}
        for generator in generators:
            generator.measure(workload, row.warm_up / (1 if callers > 1 else 2), callers)
        for number in range(options.rounds):
            for generator in generators[:: -1 if number % 2 else 1]:
                samples[generator].append(generator.measure(workload, options.seconds, callers))

        ours, unary, rival = (Sample(*map(statistics.median, zip(*each))) for each in samples.values())
        ratios = [a.rate / b.rate for a, b in zip(samples[generators[0]], samples[generators[2]])]
        cells = [row.client, row.nodes, row.rival, callers, workload, *(f"{it.rate:,.0f}" for it in (ours, unary, rival))]
        cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        cells += [f"{it.client_us:.1f} + {it.server_us:.1f}" for it in (ours, rival)]
        print("|", " | ".join(map(str, cells)), "|", flush=True)


def executable(name: str) -> str:
    if found := shutil.which(name):
        return os.path.abspath(found)
    raise argparse.ArgumentTypeError(f"{name} is not an executable; benches/README.md explains how to build it")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--kvstore", type=executable, default=str(ROOT / "target/dist/kvstore"), help="kvstore binary")
    parser.add_argument("--etcd", type=executable, default="etcd", help="etcd binary")
    parser.add_argument("--only", action="append", choices=list(BUILDERS), help="run only this client; may be repeated")
    parser.add_argument("--callers", type=int, nargs="+", default=[64, 1], help="callers that share one client")
    parser.add_argument("--rounds", type=int, default=3, help="measurements per workload and client")
    parser.add_argument("--seconds", type=float, default=1, help="duration of one measurement")
    options = parser.parse_args()
    if min(*options.callers, options.rounds, 10 * options.seconds) < 1:
        parser.error("--callers and --rounds must be at least 1, and --seconds at least 0.1")
    if subprocess.check_output(["stat", "-f", "-c", "%T", tempfile.gettempdir()], text=True).strip() == "tmpfs":
        parser.error(f"{tempfile.gettempdir()} is on tmpfs, where fdatasync is free; choose a disk with TMPDIR")

    TARGET.mkdir(exist_ok=True)
    commands = {name: builder() for name, builder in BUILDERS.items() if name in (options.only or BUILDERS)}
    print("| Client | Nodes | Rival | Callers | Call | Per second | Without pipelining | Rival's | Ratio (range)", end="")
    print(" | Client + server CPU, µs | Rival's |\n" + "|---" * 11 + "|")

    for row in (row for row in ROWS if row.client in commands):
        with cluster(options.kvstore, row.nodes) as ours, rival_servers(row.nodes, options.etcd) as theirs, ExitStack() as stack:
            libraries = (("kvstore", ours), ("kvstore-unary", ours), (row.rival, theirs))
            generators = [Generator(commands[row.client](name), name, servers, stack) for name, servers in libraries]
            for callers in options.callers:
                compare(row, generators, callers, options)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")

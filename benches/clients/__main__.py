"""Compares the calls, typed values and locks of each client library with those of etcd and Redis. See benches/README.md."""

import argparse
import os
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benches.clients.builders import BUILDERS, TARGET, TYPED_BUILDERS, locks
from tests.system.harness import ROOT, Failure, Node, child, cluster, require, wait_until

TABLES = ("calls", "values", "locks")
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


def print_calls(options: argparse.Namespace) -> None:
    commands = {name: builder() for name, builder in BUILDERS.items() if name in (options.only or BUILDERS)}
    print("| Client | Nodes | Rival | Callers | Call | Per second | Without pipelining | Rival's | Ratio (range)", end="")
    print(" | Client + server CPU, µs | Rival's |\n" + "|---" * 11 + "|")

    for row in (row for row in ROWS if row.client in commands):
        with cluster(options.kvstore, row.nodes) as ours, rival_servers(row.nodes, options.etcd) as theirs, ExitStack() as stack:
            libraries = (("kvstore", ours), ("kvstore-unary", ours), (row.rival, theirs))
            generators = [Generator(commands[row.client](name), name, servers, stack) for name, servers in libraries]
            for callers in options.callers:
                compare(row, generators, callers, options)


def print_costs(client: str, command: list[str], ours: list[Node], theirs: list[Node], rounds: int) -> None:
    """Runs a program that prints `LIBRARY WORK OURS BASELINE` for each work, in microseconds, and adds the ratios."""
    ports = ([it.peer_port for it in ours], [it.http_port for it in theirs])
    addresses = [",".join(f"127.0.0.1:{port}" for port in each) for each in ports]
    for line in subprocess.check_output([*command, *addresses, str(rounds)], text=True).splitlines():
        library, work, *cells = line.split("\t")
        cost, baseline = map(float, cells)
        print(f"| {client} | {library} | {work} | {cost:,.0f} | {baseline:,.0f} | {cost / baseline:.2f} |", flush=True)


def print_values(options: argparse.Namespace) -> None:
    commands = {name: builder() for name, builder in TYPED_BUILDERS.items() if name in (options.only or TYPED_BUILDERS)}
    print("\n| Client | Library | Work | CPU time, µs | With Redis's client | Ratio |\n" + "|---" * 6 + "|")
    for client, command in commands.items():
        with cluster(options.kvstore, 1) as ours, rival_servers(1, options.etcd) as theirs:
            print_costs(client, command, ours, theirs, options.rounds)


def print_locks(options: argparse.Namespace) -> None:
    if "go" not in (options.only or BUILDERS):
        return

    command = locks()
    print("\n| Client | Library | Work | Per acquisition, µs | etcd's | Ratio |\n" + "|---" * 6 + "|")
    with cluster(options.kvstore, 3) as ours, rival_servers(3, options.etcd) as theirs:
        print_costs("go", command, ours, theirs, options.rounds)


def executable(name: str) -> str:
    if found := shutil.which(name):
        return os.path.abspath(found)
    raise argparse.ArgumentTypeError(f"{name} is not an executable; benches/README.md explains how to build it")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--kvstore", type=executable, default=str(ROOT / "target/dist/kvstore"), help="kvstore binary")
    parser.add_argument("--etcd", type=executable, default="etcd", help="etcd binary")
    parser.add_argument("--table", action="append", choices=TABLES, help="print only this table; may be repeated")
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
    for table, run in zip(TABLES, (print_calls, print_values, print_locks)):
        if table in (options.table or TABLES):
            run(options)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")

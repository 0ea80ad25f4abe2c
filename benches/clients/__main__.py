"""Compares the calls, typed values and locks of each client library with those of etcd and Redis. See benches/README.md."""

import argparse
import os
import random
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benches.clients.builders import BUILDERS, TARGET, TYPED_BUILDERS, locks
from benches.clients.servers import create_certificates, kvstore_servers, rival_servers
from tests.system.harness import ROOT, Failure, Node, child, require

TABLES = ("calls", "values", "locks")
WORKLOADS = ("get", "put")
TIMEOUT = 120.0
KEY_COUNT = 10_000
VARIANTS = ("plain", "TLS", "4KB")
#: The targets for the servers' CPU time per put with 64 callers, in microseconds, by the number of nodes.
PUT_CPU_TARGETS = {1: 10, 3: 50}


class Row(NamedTuple):
    """One of our clients against a rival's. One node is compared with Redis, and three nodes with etcd."""

    client: str
    nodes: int
    rival: str
    #: Seconds of unmeasured load for each workload, so that a JIT compiler can finish.
    warm_up: float = 0.5
    variant: str = "plain"
    #: The target ratios for gets and puts, by the number of callers.
    targets: Mapping[int, tuple[float, float]] = {}


ROWS = (
    Row("go", 3, "etcd", targets={64: (6, 5), 1: (2.5, 2)}),
    Row("node", 3, "etcd3", 2, targets={64: (8, 6)}),
    Row("go", 1, "go-redis", targets={64: (2, 1.2)}),
    Row("go", 1, "rueidis", targets={64: (0.9, 0.75)}),
    Row("node", 1, "ioredis", 2, targets={64: (0.6, 0.5)}),
    Row("python", 1, "redis-py", targets={64: (2.5, 2), 1: (0.6, 0.8)}),
    Row("python-threads", 1, "redis-py"),
    Row("java", 3, "jetcd", 8),
    Row("rust", 1, "redis-rs"),
    *(
        Row(client, nodes, rival, warm_up, variant)
        for variant in VARIANTS[1:]
        for client, nodes, rival, warm_up in (
            ("go", 3, "etcd", 0.5),
            ("go", 1, "rueidis", 0.5),
            ("node", 1, "ioredis", 2),
            ("python", 1, "redis-py", 0.5),
        )
    ),
)


class Sample(NamedTuple):
    rate: float
    client_us: float
    server_us: float


def write_values(path: Path, size: int) -> None:
    """Writes a JSON document for each key. The bytes beyond 100 are random, so that compression favors no system."""
    generator = random.Random(1)
    path.write_text("\n".join(f'{{"id":"{it:091}{generator.randbytes((size - 100) // 2).hex()}"}}' for it in range(KEY_COUNT)))


def cpu_seconds(*processes: subprocess.Popen[str]) -> float:
    stats = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


class Generator:
    """A load generator with its servers. Its arguments are a library and the addresses.

    It stores the lines of VALUES_FILE, and then answers `WORKLOAD MILLISECONDS CALLERS` with `CALLS SECONDS`. With KVSTORE_SECURITY_DIR,
    the libraries of the TLS rows trust that directory's CA.
    """

    def __init__(self, command: list[str], library: str, servers: list[Node], environment: dict[str, str], stack: ExitStack) -> None:
        self.library = library
        self.servers = [server.process for server in servers]
        ports = [it.peer_port if library.startswith("kvstore") else it.http_port for it in servers]
        arguments = [library, *(f"127.0.0.1:{port}" for port in ports)]
        self.process = stack.enter_context(child(command + arguments, environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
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


def alternate(row: Row, generators: list[Generator], workload: str, callers: int, options: argparse.Namespace) -> list[list[Sample]]:
    """Returns the samples of each generator."""
    samples: dict[Generator, list[Sample]] = {generator: [] for generator in generators}
    for generator in generators:
        generator.measure(workload, row.warm_up / (1 if callers > 1 else 2), callers)
    for number in range(options.rounds):
        for generator in generators[:: -1 if number % 2 else 1]:
            samples[generator].append(generator.measure(workload, options.seconds, callers))
    return list(samples.values())


def joined(numbers: Iterable[float], form: str) -> str:
    return " and ".join(format(number, form) for number in numbers)


def compare(row: Row, generators: list[Generator], callers: int, options: argparse.Namespace) -> Sample:
    """Prints a line whose cells have gets and puts, and returns the medians of our puts."""
    by_workload = [alternate(row, generators, workload, callers, options) for workload in WORKLOADS]
    ratios = [[a.rate / b.rate for a, b in zip(samples[0], samples[1])] for samples in by_workload]
    ours, rival, *unary = ([Sample(*map(statistics.median, zip(*it))) for it in each] for each in zip(*by_workload))

    cells = [row.client, str(row.nodes), row.variant, str(callers), row.rival, joined(map(statistics.median, ratios), ".2f")]
    cells += [joined(row.targets.get(callers, ()), "g"), " and ".join(f"{min(it):.2f} to {max(it):.2f}" for it in ratios)]
    cells += [joined((it.rate for it in medians), ",.0f") for medians in (ours, rival, *unary)]
    for medians in (ours, rival):
        cells += [joined((it.client_us for it in medians), ".1f"), joined((it.server_us for it in medians), ".1f")]
    print("|", " | ".join(cells), "|", flush=True)
    return ours[WORKLOADS.index("put")]


def run_row(row: Row, command: Callable[[str], list[str]], options: argparse.Namespace) -> Sample:
    """Prints the row's lines, and returns the medians of our puts with the most callers."""
    with tempfile.TemporaryDirectory(prefix="clients-") as directory, ExitStack() as stack:
        home = Path(directory)
        write_values(home / "values", 4_096 if row.variant == "4KB" else 100)
        environment = {"VALUES_FILE": str(home / "values")}
        security = create_certificates(options.kvstore, row.nodes, home) if row.variant == "TLS" else None
        if security:
            environment["KVSTORE_SECURITY_DIR"] = str(security / "admin")

        ours = stack.enter_context(kvstore_servers(row.nodes, options.kvstore, security))
        theirs = stack.enter_context(rival_servers(row.nodes, options.etcd, security))
        libraries = [("kvstore", ours), (row.rival, theirs), *([("kvstore-unary", ours)] if options.unary else [])]
        generators = [Generator(command(name), name, servers, environment, stack) for name, servers in libraries]

        counts = options.callers if row.variant == "plain" else [max(options.callers)]
        puts = {callers: compare(row, generators, callers, options) for callers in counts}
        return puts[max(counts)]


def print_calls(options: argparse.Namespace) -> None:
    rows = [row for row in ROWS if row.client in (options.only or BUILDERS) and row.variant in (options.variant or VARIANTS)]
    commands = {name: builder() for name, builder in BUILDERS.items() if any(row.client == name for row in rows)}
    columns = ["Client", "Nodes", "Variant", "Callers", "Against", "Ratio of gets and puts", "Target", "Range", "Per second", "Rival's"]
    columns += ["Without pipelining"] if options.unary else []
    columns += ["Client CPU, µs", "Server CPU, µs", "Rival's client", "Rival's server"]
    print("|", " | ".join(columns), "|\n" + "|---" * len(columns) + "|")
    puts = [(row, run_row(row, commands[row.client], options)) for row in rows]

    print(f"\n| Nodes | Server CPU per put with {max(options.callers)} callers, µs | Target |\n" + "|---" * 3 + "|")
    for nodes, target in PUT_CPU_TARGETS.items():
        costs = [f"{row.client} {put.server_us:.1f}" for row, put in puts if row.nodes == nodes and row.variant == "plain"]
        print(f"| {nodes} | {', '.join(costs)} | {target} |", flush=True)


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
        with kvstore_servers(1, options.kvstore) as ours, rival_servers(1, options.etcd) as theirs:
            print_costs(client, command, ours, theirs, options.rounds)


def print_locks(options: argparse.Namespace) -> None:
    if "go" not in (options.only or BUILDERS):
        return

    command = locks()
    print("\n| Client | Library | Work | Per acquisition, µs | etcd's | Ratio |\n" + "|---" * 6 + "|")
    with kvstore_servers(3, options.kvstore) as ours, rival_servers(3, options.etcd) as theirs:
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
    parser.add_argument("--variant", action="append", choices=VARIANTS, help="run only these rows of calls; may be repeated")
    parser.add_argument("--unary", action=argparse.BooleanOptionalAction, default=True, help="also run our clients without pipelining")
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

"""Compares `kvstore serve --etcd` with etcd on three nodes, using etcd's own client. See benches/README.md."""

import argparse
import os
import re
import shutil
import signal
import statistics
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import SYSTEMS, Cluster, output, testbed
from tests.system.harness import ROOT, Failure, require

NODES = 3
RATE_ROWS = ("put", "range", "txn-put", "watch")
ROWS = (*RATE_ROWS, "list", "large")
RANGE_KEY = "/benchmark/range"
VALUE_SIZE = 256
WATCH_STREAMS = 10
WATCHES_PER_STREAM = 100
WATCHED_KEYS = 100
TIMEOUT = 600.0
LARGE_TIMEOUT = 4 * 3600.0
# etcd's default quota of 2 GiB would limit --objects. 8 GiB is the largest size that etcd suggests.
ETCD_FLAGS = (f"--quota-backend-bytes={8 << 30}",)


@dataclass
class Sample:
    rate: float
    server_us: float


@dataclass
class Memory:
    """The largest value of any node, in MiB."""

    peak: float
    anonymous: float


def cpu_seconds(cluster: Cluster) -> float:
    stats = [Path(f"/proc/{member.process.pid}/stat").read_text().rpartition(")")[2].split() for member in cluster.members]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def memory(cluster: Cluster) -> Memory:
    for member in cluster.members:
        member.require_running()
    statuses = "".join(Path(f"/proc/{member.process.pid}/status").read_text() for member in cluster.members)

    def largest(field: str) -> float:
        return max(map(int, re.findall(rf"^{field}:\s+(\d+) kB", statuses, re.MULTILINE))) / 1024

    return Memory(peak=largest("VmHWM"), anonymous=largest("RssAnon"))


def reset_peak_memory(cluster: Cluster) -> None:
    for member in cluster.members:
        Path(f"/proc/{member.process.pid}/clear_refs").write_text("5")


def spread(ratios: Sequence[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def alternating(rounds: int) -> Iterator[tuple[int, str]]:
    """Yields each round's number with each system, and reverses the systems' order in every other round."""
    for number in range(1, rounds + 1):
        for system in SYSTEMS if number % 2 else SYSTEMS[::-1]:
            yield number, system


@contextmanager
def new_cluster(options: argparse.Namespace, system: str, settings: Sequence[str] = ()) -> Iterator[Cluster]:
    with testbed(system, options.dir) as bed:
        yield bed.cluster(NODES, settings=[*settings, *options.set] if system == "kvstore" else ETCD_FLAGS)
    os.sync()


def workload(row: str, requests: int, keys: int) -> tuple[list[str], int]:
    """Returns the arguments for `benchmark`, and the number of requests or events that it counts."""
    sizes = ["--key-size=16", f"--val-size={VALUE_SIZE}", f"--key-space-size={keys}"]
    if row == "put":
        return ["put", f"--total={requests}", *sizes], requests
    if row == "range":
        return ["range", RANGE_KEY, "--consistency=l", f"--total={requests}"], requests
    if row == "txn-put":
        transactions = max(requests // 2, 1)
        return ["txn-put", "--txn-ops=4", f"--total={transactions}", *sizes], transactions

    assert row == "watch"
    puts = max(requests // 4, 1)
    watchers = [f"--streams={WATCH_STREAMS}", f"--watch-per-stream={WATCHES_PER_STREAM}"]
    watched = [f"--watched-key-total={WATCHED_KEYS}", f"--key-space-size={WATCHED_KEYS}", "--sequential-keys"]
    return ["watch", *watchers, *watched, f"--put-total={puts}"], puts * WATCH_STREAMS * WATCHES_PER_STREAM // WATCHED_KEYS


def measure(options: argparse.Namespace, cluster: Cluster, row: str, requests: int) -> Sample:
    arguments, count = workload(row, requests, options.keys)
    connections = [f"--endpoints={cluster.urls()}", f"--conns={options.connections}", f"--clients={options.clients}"]

    before = cpu_seconds(cluster)
    report = output([tools.etcd_tool("benchmark"), *connections, "--precise", *arguments], timeout=TIMEOUT)
    server_seconds = cpu_seconds(cluster) - before

    # The tool exits with 0 even if requests failed. For watches, its last summary covers the events.
    require("Error distribution" not in report, f"{row} requests failed:\n{report[-2000:]}")
    rate = float(re.findall(r"Requests/sec:\s+(\S+)", report)[-1].rstrip("."))
    return Sample(rate, server_seconds / count * 1e6)


def compare_rates(options: argparse.Namespace, rows: list[str]) -> None:
    samples: dict[tuple[str, str], list[Sample]] = {(row, system): [] for row in rows for system in SYSTEMS}
    for number, system in alternating(options.rounds):
        with new_cluster(options, system) as cluster:
            cluster.etcdctl()("put", RANGE_KEY, "x" * VALUE_SIZE)
            measure(options, cluster, "put", max(options.requests // 10, 1))
            for row in rows:
                samples[row, system].append(measure(options, cluster, row, options.requests))
        rates = ", ".join(f"{row} {samples[row, system][-1].rate:,.0f}/s" for row in rows)
        print(f"round {number} {system:8}{rates}", flush=True)

    print(f"\n{'medians':10}{'kvstore/s':>11}{'etcd/s':>11}{'kvstore us':>12}{'etcd us':>9}  kvstore / etcd")
    for row in rows:
        ours = samples[row, "kvstore"]
        theirs = samples[row, "etcd"]
        rates = "".join(f"{statistics.median(sample.rate for sample in each):11,.0f}" for each in (ours, theirs))
        costs = [statistics.median(sample.server_us for sample in each) for each in (ours, theirs)]
        ratios = [a.rate / b.rate for a, b in zip(ours, theirs)]
        print(f"{row:10}{rates}{costs[0]:12.0f}{costs[1]:9.0f}  {spread(ratios)}", flush=True)


def run_objects(options: argparse.Namespace, program: Path, cluster: Cluster, action: str, count: int) -> float:
    """Loads or lists the objects, and returns the elapsed seconds."""
    flags = [f"-endpoints={cluster.urls()}", f"-count={count}", f"-size={options.object_size}", f"-limit={options.limit}"]
    return float(output([program, *flags, action], timeout=LARGE_TIMEOUT))


def compare_lists(options: argparse.Namespace, program: Path) -> None:
    print(f"\nlist of {options.objects:,} objects of {options.object_size:,} bytes, {options.limit} per page", flush=True)
    seconds: dict[str, list[float]] = {system: [] for system in SYSTEMS}
    with new_cluster(options, "kvstore") as ours, new_cluster(options, "etcd") as theirs:
        clusters = {"kvstore": ours, "etcd": theirs}
        load_peaks: dict[str, float] = {}
        for system, cluster in clusters.items():
            print(f"load    {system:8}{run_objects(options, program, cluster, 'load', options.objects):.1f} s", flush=True)
            load_peaks[system] = memory(cluster).peak

        os.sync()
        for system, cluster in clusters.items():
            reset_peak_memory(cluster)
            print(f"warm-up {system:8}{run_objects(options, program, cluster, 'list', options.objects):.2f} s", flush=True)

        for number, system in alternating(options.rounds):
            seconds[system].append(run_objects(options, program, clusters[system], "list", options.objects))
            print(f"round {number} {system:8}{seconds[system][-1]:.2f} s", flush=True)
        usage = {system: memory(cluster) for system, cluster in clusters.items()}

    print(f"\n{'':10}{'median s':>9}{'load peak MiB':>15}{'list peak MiB':>15}{'anonymous MiB':>15}")
    for system in SYSTEMS:
        sizes = f"{load_peaks[system]:15,.0f}{usage[system].peak:15,.0f}{usage[system].anonymous:15,.0f}"
        print(f"{system:10}{statistics.median(seconds[system]):9.2f}{sizes}")
    print(f"list speed: kvstore / etcd = {spread([b / a for a, b in zip(seconds['kvstore'], seconds['etcd'])])}")
    print(f"list peak memory: kvstore / etcd = {usage['kvstore'].peak / usage['etcd'].peak:.2f}", flush=True)


def check_large(options: argparse.Namespace, program: Path) -> None:
    """Loads and lists more data than fits in memory. Fails if a node exceeds kvstore.memory."""
    count = max(int(options.large_gb * 1e9 / options.object_size), 1)
    print(f"\n{options.large_gb:g} GB in {count:,} objects, with kvstore.memory={options.memory_mib}MiB", flush=True)

    with new_cluster(options, "kvstore", [f"kvstore.memory={options.memory_mib}MiB"]) as cluster:
        for action in ("load", "list"):
            seconds = run_objects(options, program, cluster, action, count)
            peak = memory(cluster).peak
            print(f"{action}: {seconds:.1f} s, peak resident memory so far {peak:,.0f} MiB", flush=True)

    require(peak <= options.memory_mib, f"a node used {peak:,.0f} MiB, which exceeds kvstore.memory")
    print(f"every node stayed within kvstore.memory ({peak / options.memory_mib:.0%})")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--kvstore", default=os.environ.get("KVSTORE", str(ROOT / "target/dist/kvstore")), help="kvstore binary")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="parent of the temporary data directories")
    parser.add_argument("--rows", default=",".join(ROWS[:-1]), help=f"comma-separated selection of {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, default=5, help="measurements per row and system")
    parser.add_argument("--requests", type=int, default=20_000, help="puts or ranges; txn-put sends half, watch a quarter")
    parser.add_argument("--keys", type=int, default=100_000, help="size of the key space of put and txn-put")
    parser.add_argument("--clients", type=int, default=256, help="concurrent requests")
    parser.add_argument("--connections", type=int, default=6, help="connections that the clients share")
    parser.add_argument("--objects", type=int, default=100_000, help="objects in the list row")
    parser.add_argument("--object-size", type=int, default=4096, help="bytes per object")
    parser.add_argument("--limit", type=int, default=500, help="objects per page")
    parser.add_argument("--large-gb", type=float, default=10, help="data in the large row")
    parser.add_argument("--memory-mib", type=int, default=1024, help="kvstore.memory in the large row")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a kvstore setting; may be repeated")
    options = parser.parse_args()

    options.rows = options.rows.split(",")
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"unknown rows {sorted(unknown)}; choose from {', '.join(ROWS)}")
    for name, value in vars(options).items():
        if isinstance(value, int | float) and not value > 0:
            parser.error(f"--{name.replace('_', '-')} must be positive, but is {value}")
    if any(setting.startswith("kvstore.memory=") for setting in options.set) and "large" in options.rows:
        parser.error("the large row takes its memory limit from --memory-mib, not from --set")
    return options


def check_machine(options: argparse.Namespace) -> None:
    options.dir = options.dir.resolve()
    options.dir.mkdir(parents=True, exist_ok=True)
    file_system = output(["stat", "-f", "-c", "%T", options.dir]).strip()
    require(file_system != "tmpfs", f"{options.dir} is on tmpfs, where fdatasync is free; choose a disk with --dir")

    if "large" in options.rows:
        # Each replica also needs space for its logs and compactions.
        needed_gb = 1.5 * NODES * options.large_gb
        free_gb = shutil.disk_usage(options.dir).free / 1e9
        require(free_gb >= needed_gb, f"the large row needs {needed_gb:.0f} GB, but {options.dir} has {free_gb:.0f} GB free")

    print(f"{len(os.sched_getaffinity(0))} cores, load {os.getloadavg()[0]:.1f}, {file_system}, {options.clients} clients")
    for binary in (tools.kvstore(), str(tools.etcd_tool("etcd"))):
        print(output([binary, "--version"]).splitlines()[0], flush=True)


def main() -> None:
    options = parse_options()
    os.environ["KVSTORE"] = options.kvstore
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    check_machine(options)

    rate_rows = [row for row in RATE_ROWS if row in options.rows]
    if rate_rows:
        compare_rates(options, rate_rows)
    if "list" in options.rows or "large" in options.rows:
        with tempfile.TemporaryDirectory() as directory:
            program = tools.objects(Path(directory))
            if "list" in options.rows:
                compare_lists(options, program)
            if "large" in options.rows:
                check_large(options, program)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")

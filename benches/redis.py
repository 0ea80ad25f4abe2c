"""Compares one node of kvstore with Redis on this machine: benches/run redis [--help]

Each round gives each system a turn at each row. A turn starts a server on an empty directory,
stores the keys, warms up and measures. Both servers sync a write before they answer it.
benches/README.md says how the two are kept comparable.
"""

import argparse
import csv
import json
import os
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.system.harness import ROOT, free_port, require, wait_until

VALUE_BYTES = 100
WARM_UP_SECONDS = 0.5
START_SECONDS_MAX = 30
IN_MEMORY = ("tmpfs", "ramfs")
REDIS = "Redis"


class Row(NamedTuple):
    """A load: so many connections, each with so many operations in flight."""

    name: str
    operation: str
    connections: int
    depth: int


ROWS = [
    Row("put, one caller", "put", 1, 1),
    Row("put, 64 callers", "put", 64, 1),
    Row("put, 512 in flight", "put", 8, 64),
    Row("get, 512 in flight", "get", 8, 64),
]


class Figures(NamedTuple):
    """Operations a second, and the CPU time that server and client spend on one."""

    rate: float
    server_us: float
    client_us: float


def kvstore(binary: str, options: argparse.Namespace, row: Row, directory: str) -> Figures:
    """Measures kvstore with its own load generator."""
    # Callers of unary calls share a connection, as those of a gRPC channel do.
    transport, connections = ("session", row.connections) if row.depth > 1 else ("unary", 1)
    command = [binary, "bench", "--self", "--set", "kvstore.storage.engine=lsm"]
    for name, value in {
        "workload": row.operation,
        "transport": transport,
        "connections": connections,
        "in-flight": row.connections * row.depth,
        "keys": options.keys,
        "value-size": VALUE_BYTES,
        "rounds": 1,
        "warmup": f"{WARM_UP_SECONDS * 1000:.0f}ms",
        "duration": f"{options.seconds * 1000:.0f}ms",
        "output": "json",
    }.items():
        command += [f"--{name}", str(value)]
    # The server's directory is a temporary one.
    done = run(command, env={**os.environ, "TMPDIR": directory})
    figures = json.loads(done)["product"]
    cpu = (figures[name]["median"] for name in ("server_cpu_us", "client_cpu_us"))
    return Figures(figures["rate"]["median"], *cpu)


def redis(options: argparse.Namespace, row: Row, directory: str) -> Figures:
    """Measures Redis with redis-benchmark."""
    port = free_port()
    settings = {"port": port, "bind": "127.0.0.1", "dir": directory}
    settings |= {"appendonly": "yes", "appendfsync": "always", "save": ""}
    command = ["redis-server"] + [part for k, v in settings.items() for part in (f"--{k}", str(v))]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True) as server:
        try:
            wait_for(port, server)
            fill = "".join(f"SET key:{n:012} {'x' * VALUE_BYTES}\r\n" for n in range(options.keys))
            run(["redis-cli", "-p", str(port), "--pipe"], fill)
            return measure_redis(options, row, port, server.pid)
        finally:
            server.terminate()


def measure_redis(options: argparse.Namespace, row: Row, port: int, server: int) -> Figures:
    """Measures a running Redis for as long as the options say."""
    operation = {"put": "set", "get": "get"}[row.operation]
    command = f"redis-benchmark -p {port} --csv -t {operation} -d {VALUE_BYTES} -r {options.keys}"
    command += f" -c {row.connections} -P {row.depth} -n"

    def rate(requests: float) -> float:
        lines = run([*command.split(), str(int(requests))]).splitlines()
        return float(next(csv.DictReader(lines))["rps"])

    # The client counts requests, not time: two short runs tell how many fit.
    probed = rate(200 * row.connections * row.depth)
    requests = int(options.seconds * rate(WARM_UP_SECONDS * probed + 1)) + 1
    before = cpu_seconds(server), children_cpu_seconds()
    measured = rate(requests)
    after = cpu_seconds(server), children_cpu_seconds()
    stats = run(["redis-cli", "-p", str(port), "info", "stats", "errorstats"]).split()
    for count in ("total_error_replies:0", "keyspace_misses:0"):
        if count not in stats:
            errors = [line for line in stats if line.startswith("errorstat_")]
            sys.exit(f"Redis, {row.name}: calls failed or found no key: not {count}; {errors}")
    used = (end - start for start, end in zip(before, after, strict=True))
    return Figures(measured, *(1e6 * seconds / requests for seconds in used))


def wait_for(port: int, server: subprocess.Popen[bytes]) -> None:
    """Waits until the server serves commands. It accepts connections while it is still loading."""

    def has_loaded() -> bool:
        require(server.poll() is None, f"redis-server exited with status {server.returncode}")
        with socket.create_connection(("127.0.0.1", port), START_SECONDS_MAX) as connection:
            connection.sendall(b"INFO persistence\r\n")
            return b"\nloading:0" in connection.recv(4096)

    wait_until(f"redis-server serves port {port}", has_loaded, START_SECONDS_MAX, 0.01, retry_on=(ConnectionRefusedError,))


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and its ended children, as background rewrites are."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def children_cpu_seconds() -> float:
    """Returns the CPU time of all processes that this one has waited for."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def run(command: list[str], fed: str | None = None, env: dict[str, str] | None = None) -> str:
    """Runs a program and returns its output; ends this one if that fails."""
    pipe = subprocess.PIPE
    try:
        # In a session of its own, since two signals, a terminal's and the one below, are too many.
        process = subprocess.Popen(
            command, env=env, text=True, stdin=pipe, stdout=pipe, start_new_session=True
        )
    except OSError as error:
        sys.exit(f"cannot run {command[0]}: {error}; benches/README.md says what is needed")
    with process:
        try:
            output, _ = process.communicate(fed)
        except BaseException:
            # Killed, as `subprocess.run` does it, `kvstore bench` would leave its server behind.
            process.terminate()
            raise
    if process.returncode:
        sys.exit(f"{' '.join(command)}: status {process.returncode}\n{output}")
    return output


def sync_us(directory: str) -> float:
    """Returns the median time of a write of 4 KiB to the end of a file and fdatasync."""
    times = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(200):
            start = time.perf_counter()
            os.write(file.fileno(), bytes(4096))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - start)
    return 1e6 * median(times)


def parse() -> argparse.Namespace:
    """Reads the command line."""
    program = ROOT / "target/dist/kvstore"
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--kvstore", nargs="+", default=[str(program)], help=f"default: {program}")
    parser.add_argument("--row", default="", help="only the rows whose name contains this text")
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=3, help="of a row; default: %(default)s")
    parser.add_argument("--keys", type=int, default=20_000, help="default: %(default)s")
    directory = tempfile.gettempdir()
    parser.add_argument("--dir", default=directory, help="on a disk; default: %(default)s")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.keys) <= 0:
        parser.error("--rounds, --seconds and --keys must be above 0")
    options.rows = [row for row in ROWS if options.row in row.name]
    if not options.rows:
        parser.error(f"--row matches none of: {'; '.join(row.name for row in ROWS)}")
    file_system = run(["stat", "--file-system", "--format=%T", options.dir]).strip()
    if file_system in IN_MEMORY:
        parser.error(f"--dir {options.dir} is on {file_system}: a sync costs nothing in memory")
    print(f"{os.cpu_count()} processors; data on {file_system}, {options.dir}; ", end="")
    print(f"write of 4 KiB and fdatasync: {sync_us(options.dir):.0f} us")
    return options


def main() -> None:
    """Measures all rows in turns and prints a line for each."""
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda *_: sys.exit("interrupted"))
    options = parse()

    systems: dict[str, Callable[[argparse.Namespace, Row, str], Figures]] = {REDIS: redis}
    print(run(["redis-server", "--version"]), end="")
    for binary in options.kvstore:
        systems[binary] = partial(kvstore, binary)
        print(f"{binary}: {run([binary, '--version'])}", end="")

    measured: dict[tuple[str, str], list[Figures]] = {}
    for number in range(options.rounds):
        for row in options.rows:
            for name in systems if number % 2 == 0 else reversed(systems):
                with tempfile.TemporaryDirectory(dir=options.dir) as directory:
                    figures = systems[name](options, row, directory)
                measured.setdefault((row.name, name), []).append(figures)
                result = f"{row.name}, {name}: {figures.rate:,.0f}/s"
                print(f"round {number + 1}, {result}", file=sys.stderr)

    print(f"\nMedians of {options.rounds} rounds; CPU: us an operation, server + client")
    for binary in options.kvstore:
        print_table(binary, options.rows, measured)


def print_table(
    binary: str, rows: list[Row], measured: dict[tuple[str, str], list[Figures]]
) -> None:
    """Prints the medians, ratios and CPU time of one binary."""
    print(f"\n{binary}\n")
    print("| row | Redis/s | kvstore/s | ratio | worst to best pair | CPU Redis | CPU kvstore |")
    print("|---" * 7 + "|")
    for row in rows:
        theirs, ours = (measured[row.name, name] for name in (REDIS, binary))
        rates = [median(figures.rate for figures in side) for side in (theirs, ours)]
        pairs = sorted(our.rate / their.rate for our, their in zip(ours, theirs, strict=True))
        cells = [row.name, *(f"{rate:,.0f}" for rate in rates), f"{rates[1] / rates[0]:.2f}"]
        cells += [f"{pairs[0]:.2f} to {pairs[-1]:.2f}"]
        for side in (theirs, ours):
            server = median(figures.server_us for figures in side)
            client = median(figures.client_us for figures in side)
            cells.append(f"{server:.1f} + {client:.1f}")
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    main()

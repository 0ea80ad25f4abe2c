"""Tells how much memory three nodes take while their data is overwritten: benches/run memory [--help]

Starts three nodes on an empty directory, stores the keys, and overwrites them at an even rate. A
line tells the memory of each node, in MiB, and what their engines say of theirs. The exit code is 1
when a node took more than --most, ended, or refused a call.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.system.harness import METRICS_PATH, ROOT, Node, cluster

NODES = 3
LINES = 20
UNITS = {"s": 1, "m": 60, "h": 3600}


def memory(node: Node) -> float:
    """Returns what a node has in memory, in MiB."""
    rollup = Path(f"/proc/{node.process.pid}/smaps_rollup").read_text()
    return int(re.findall(r"^Rss: +(\d+) kB", rollup, re.MULTILINE)[0]) / 1024


def engine(node: Node) -> str:
    """Returns what a node's memtables and cache take, in MiB."""
    text = node.request(METRICS_PATH)[1].decode()
    kinds = re.findall(r'^kvstore_memory_usage_bytes\{kind="(\w+)"\} (\S+)', text, re.MULTILINE)
    found = {kind: float(value) / 2**20 for kind, value in kinds}
    return f"{found['memtable']:.0f}+{found['cache']:.0f}"


def seconds(text: str) -> float:
    """Reads a time as `90s`, `15m` or `1h`."""
    found = re.fullmatch(r"(\d+)([smh])", text)
    if not found or not int(found[1]):
        raise argparse.ArgumentTypeError("expected a time such as 90s, 15m or 1h")
    return int(found[1]) * UNITS[found[2]]


def bench(options: argparse.Namespace, nodes: list[Node], *more: str) -> subprocess.Popen[str]:
    """Starts the load generator."""
    command = [options.kvstore, "bench", "--keys", str(options.keys), "--connections", str(NODES)]
    for node in nodes:
        command += ["--endpoint", f"http://127.0.0.1:{node.peer_port}"]
    command += ["--workload", "put", "--rounds", "1", "--warmup", "0s", "--output", "json", *more]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdout=pipe, text=True, start_new_session=True)


def watch(options: argparse.Namespace, nodes: list[Node]) -> float:
    """Overwrites, and prints a line now and then. Returns the peak memory of any node."""
    load = bench(
        options, nodes, "--rate", str(options.rate), "--duration", f"{options.duration:.0f}s"
    )
    begun = time.monotonic()
    most = 0.0
    try:
        every = options.duration / LINES
        due = every
        while load.poll() is None:
            time.sleep(1)
            taken = [memory(node) for node in nodes]
            most = max(most, *taken)
            if time.monotonic() - begun >= due:
                due += every
                cells = (f"{mib:6.0f} ({engine(node)})" for mib, node in zip(taken, nodes))
                print(f"{time.monotonic() - begun:6.0f} s", *cells, flush=True)
    finally:
        load.terminate()
        output, _ = load.communicate()
    if load.returncode:
        sys.exit(f"kvstore bench ended with {load.returncode}: {output}")
    figures = json.loads(output)["product"]
    print(f"{figures['rate']['median']:,.0f} puts a second; errors: {figures['errors'] or 'none'}")
    return most


def parse() -> argparse.Namespace:
    """Reads the command line."""
    program = ROOT / "target/dist/kvstore"
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("duration", type=seconds, help="of the load: 90s, 15m or 1h")
    parser.add_argument("--kvstore", default=str(program), help="default: %(default)s")
    parser.add_argument("--rate", type=int, default=600, help="puts a second; default: %(default)s")
    parser.add_argument("--keys", type=int, default=100_000, help="default: %(default)s, 13 MB")
    parser.add_argument("--most", type=float, default=150, help="MiB of a node; default: 150")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="of nodes")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="default: %(default)s")
    options = parser.parse_args()
    options.kvstore = os.path.abspath(options.kvstore)
    return options


def main() -> None:
    """Starts the nodes, loads them and judges."""
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda *_: sys.exit("interrupted"))
    options = parse()
    tempfile.tempdir = options.dir
    with cluster(options.kvstore, NODES, options.set) as nodes:
        idle = [memory(node) for node in nodes]
        print("MiB of each node (memtables+cache)")
        print("  idle  ", *(f"{mib:6.0f} ({engine(node)})" for mib, node in zip(idle, nodes)))
        most = max(*idle, watch(options, nodes))
    print(f"most: {most:.0f} MiB; allowed: {options.most:.0f} MiB")
    sys.exit(most > options.most)


if __name__ == "__main__":
    main()

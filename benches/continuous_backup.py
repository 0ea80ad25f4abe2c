"""Measures what continuous backup costs: benches/run continuous-backup [--help]

Two clusters take turns under a saturating load of puts. Both have scheduled backups, and one also writes restore
points. Both are started anew for each round, and the rounds alternate which goes first. The last point of each round
is then restored into an empty node, to report the restore's peak memory.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.system.harness import Node, cluster, require, wait_until


@dataclass
class Measurement:
    puts_per_second: float
    p99_ms: float


def endpoints(nodes: list[Node]) -> list[str]:
    return [f"--endpoint=http://127.0.0.1:{node.peer_port}" for node in nodes]


def kvstore(binary: str, *arguments: str) -> list[dict[str, Any]]:
    """Runs a command, and returns the JSON objects that it prints."""
    result = subprocess.run([binary, *arguments, "--output=json"], capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"{arguments}: {result.stderr}")
    # Only the load generator prints one object on several lines.
    objects = [result.stdout] if arguments[0] == "bench" else result.stdout.splitlines()
    return [json.loads(text) for text in objects]


def peak_memory_mib(pid: int) -> float:
    """Returns the peak resident memory of a process, or 0 once it has exited."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return sum(int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM"))


def restore(binary: str, target: str) -> None:
    with cluster(binary, settings=["kvstore.memory=256MiB"]) as nodes:
        command = [binary, "backup", "restore", target, "--at=latest", "--output=json", *endpoints(nodes)]
        started = time.monotonic()
        client_mib = 0.0
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            while process.poll() is None:
                client_mib = max(client_mib, peak_memory_mib(process.pid))
                time.sleep(0.02)
            output, errors = process.communicate()
        require(process.returncode == 0, errors)

        print(
            f"  restored {json.loads(output)['keys']:,} keys in {time.monotonic() - started:.1f} s; peak memory: "
            f"command {client_mib:.0f} MiB, node {peak_memory_mib(nodes[0].process.pid):.0f} of 256 MiB"
        )


def measure(options: argparse.Namespace, is_continuous: bool) -> Measurement:
    binary: str = options.binary
    with tempfile.TemporaryDirectory() as target:
        with cluster(binary, options.nodes, [f"kvstore.backup.url={target}"]) as nodes:
            wait_until("the first backup completes", lambda: start_backups(options, nodes, target, is_continuous))
            load = ["--workload=put", f"--keys={options.keys}", f"--value-size={options.value_size}", "--no-preload"]
            timing = ["--in-flight=64", "--rounds=1", "--warmup=1s", f"--duration={options.seconds}s"]
            result = kvstore(binary, "bench", *endpoints(nodes[:1]), *load, *timing)[0]["product"]

        measurement = Measurement(result["rate"]["median"], result["latency_us"]["put"]["p99"] / 1000)
        label = "continuous" if is_continuous else "scheduled "
        print(f"{label} {measurement.puts_per_second:8,.0f} puts/s, p99 {measurement.p99_ms:.1f} ms", flush=True)
        if is_continuous:
            windows = kvstore(binary, "backup", "list", target, "--windows")
            require(len(windows) == 1 and windows[0]["points"] > 1, f"the archiver fell behind: {windows}")
            restore(binary, target)
        return measurement


def start_backups(options: argparse.Namespace, nodes: list[Node], target: str, is_continuous: bool) -> bool:
    """Sets the schedule. Returns True once the target can be restored."""
    continuous = ["--continuous=1h", f"--point-every={options.interval}s"] if is_continuous else []
    kvstore(options.binary, "backup", "schedule", "--every=7d", *continuous, *endpoints(nodes))
    return bool(kvstore(options.binary, "backup", "list", target, *(["--windows"] if is_continuous else [])))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/dist/kvstore")
    parser.add_argument("--nodes", type=int, default=3, help="more than three nodes split the data into shards")
    parser.add_argument("--interval", type=int, default=10, help="seconds between restore points")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-size", type=int, default=256)
    parser.add_argument("--seconds", type=int, default=20, help="a multiple of the interval")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()

    rates: list[float] = []
    latencies: list[float] = []
    for number in range(options.rounds):
        order = [False, True] if number % 2 == 0 else [True, False]
        results = {is_continuous: measure(options, is_continuous) for is_continuous in order}
        rates.append(results[True].puts_per_second / results[False].puts_per_second)
        latencies.append(results[True].p99_ms / results[False].p99_ms)

    for name, ratios in [("put rate", rates), ("p99 latency", latencies)]:
        print(f"{name} with continuous backup: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()

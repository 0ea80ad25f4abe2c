"""Compares batch gets and ranges during atomic batches between two binaries, in alternating rounds. See benches/README.md."""

import argparse
import json
import tempfile
from pathlib import Path
from statistics import median

from tests.system.harness import Node, cluster, require, run

LOAD_SOURCE = Path(__file__).parent / "clients/go"


def load(program: Path, nodes: list[Node], *arguments: str) -> str:
    return run(program, *arguments, *(f"http://{node.host}:{node.peer_port}" for node in nodes))


def compare(options: argparse.Namespace, program: Path, clusters: list[list[Node]], keys: int, read: str) -> str:
    """Returns a table row. Each side is measured while the other has a fixed rate, because they share the CPU."""
    cells = [read, f"{keys:,}"]
    torn = [0, 0]
    for measured, paced in (("reads", "write"), ("writes", "read")):
        rates: list[list[float]] = [[], []]
        for number in range(options.rounds):
            for side in (number % 2, 1 - number % 2):
                arguments = (f"-keys={keys}", f"-read={read}", f"-{paced}-rate={options.rate}", f"-duration={options.duration}")
                result = json.loads(load(program, clusters[side], *arguments))
                rates[side].append(result[measured])
                torn[side] += result["torn"]

        ratios = [new / old for old, new in zip(*rates)]
        cells += [f"{median(rates[1]):,.0f}", f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"]

    require(torn[1] == 0, f"{torn[1]} reads were torn")
    return f"| {' | '.join(cells)} | {torn[0]} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", help="a binary without atomic reads")
    parser.add_argument("kvstore", help="the binary")
    parser.add_argument("--shards", type=int, default=4, help="one node per shard, and at least three nodes")
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000, 8])
    parser.add_argument("--rate", type=int, default=200, help="calls per second of the side that is not measured")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--duration", default="2s")
    options = parser.parse_args()

    size = max(3, options.shards)
    settings = [f"kvstore.hash-ring.shards={options.shards}", "kvstore.hash-ring.split-at-start=true"] if options.shards > 1 else []
    with (
        tempfile.TemporaryDirectory() as directory,
        cluster(options.baseline, size, settings) as baseline,
        cluster(options.kvstore, size, settings) as current,
    ):
        program = Path(directory, "load")
        run("go", "-C", LOAD_SOURCE, "build", "-o", program, "./atomicreads")

        print("| Read | Keys | Reads/s | Ratio (range) | Batches/s | Ratio (range) | Torn in the baseline |\n|---|---|---|---|---|---|---|")
        for keys in options.keys:
            for nodes in (baseline, current):
                load(program, nodes, f"-keys={keys}")
            for read in ("get", "range"):
                print(compare(options, program, [baseline, current], keys, read), flush=True)


if __name__ == "__main__":
    main()

"""Compares the rates of import, export, backup and restore of two binaries, in alternating rounds. See benches/README.md."""

import argparse
import json
import random
import tempfile
import time
from pathlib import Path
from statistics import median

from tests.system.harness import Node, cluster, require, run
from tests.system.harness.alternating import endpoint


def write_documents(path: Path, keys: int) -> None:
    generator = random.Random(0)
    with path.open("w") as file:
        for number in range(keys):
            document = {"id": number, "name": generator.randbytes(40).hex()}
            print(json.dumps({"key": f"user/{number:09}", "value": document}), file=file)


def measure(binary: str, documents: Path, keys: int) -> dict[str, float]:
    """Returns the keys per second of each command. The binary is both the client and the standalone nodes."""
    rates: dict[str, float] = {}

    def timed(name: str, node: Node, *arguments: str | Path) -> str:
        started = time.monotonic()
        output = run(binary, *arguments, endpoint(node))
        rates[name] = keys / (time.monotonic() - started)
        return output

    with tempfile.TemporaryDirectory() as target:
        with cluster(binary) as [node]:
            timed("import", node, "batch", documents)
            run(binary, "flush", endpoint(node))
            require(timed("export", node, "scan").count("\n") == keys, "the export is incomplete")
            timed("backup", node, "backup", "create", target)

        for name, options in (("restore", []), ("restore of a prefix", ["--prefix=user/"])):
            with cluster(binary) as [node]:
                timed(name, node, "backup", "restore", target, "--newest", *options)
                require(int(run(binary, "count", endpoint(node))) == keys, f"the {name} is incomplete")
    return rates


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", help="the earlier binary")
    parser.add_argument("kvstore", help="the binary")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()

    baseline: list[dict[str, float]] = []
    current: list[dict[str, float]] = []
    with tempfile.TemporaryDirectory() as directory:
        documents = Path(directory, "documents.ndjson")
        write_documents(documents, options.keys)

        order = [(options.baseline, baseline), (options.kvstore, current)]
        for _ in range(options.rounds):
            for binary, rounds in order:
                rounds.append(measure(binary, documents, options.keys))
            order.reverse()

    print("| Command | Keys/s | Ratio to the baseline (range) |\n|---|---|---|")
    for name in current[0]:
        rate = median(rates[name] for rates in current)
        ratios = [new[name] / old[name] for old, new in zip(baseline, current)]
        print(f"| {name} | {rate:,.0f} | {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |")


if __name__ == "__main__":
    main()

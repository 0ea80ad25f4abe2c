"""Measures the time and the error of `kvstore usage`. Fails if it misses the largest tenant. See benches/README.md."""

import argparse
import json
import random
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from tests.system.harness import Node, child, cluster, require, run
from tests.system.harness.alternating import endpoint

PREFIX = "tenants/"
# The typical padding of each collection's documents, in bytes.
COLLECTIONS = {"carts": 20, "events": 40, "invoices": 300, "orders": 120, "users": 60}
ROUNDS = 5


@dataclass
class TrueSizes:
    """The keys and bytes of each tenant, and of PREFIX."""

    keys: Counter[str] = field(default_factory=Counter)
    sizes: Counter[str] = field(default_factory=Counter)

    def errors(self, folders: list[dict[str, Any]]) -> str:
        """Formats the largest relative errors of the bytes and of the keys."""
        size = max(abs(folder["bytes"] / self.sizes[folder["prefix"]] - 1) for folder in folders)
        keys = max(abs(folder["keys"] / self.keys[folder["prefix"]] - 1) for folder in folders)
        return f"{100 * size:.1f} % / {100 * keys:.1f} %"


def documents(options: argparse.Namespace, tenants: int) -> Iterator[tuple[str, str, str]]:
    """Yields tenants, keys and values. The last tenant has a fifth of the keys, and the others follow Zipf's law."""
    rng = random.Random(options.seed)
    ranks = rng.sample(range(2, tenants + 1), tenants - 1)
    scale = (0.8 * options.keys - tenants) / sum(1 / rank for rank in ranks)
    counts = [1 + int(scale / rank + rng.random()) for rank in ranks]
    counts.append(options.keys - sum(counts))

    collections = list(COLLECTIONS.items())
    for index, count in enumerate(counts):
        tenant = f"{PREFIX}{index:07}/"
        for number in range(count):
            collection, padding = collections[number % len(collections)]
            text = rng.randbytes(padding // 8).hex() + "x" * int(padding * rng.random())
            yield tenant, f"{tenant}{collection}/{number}", f'{{"text":"{text}"}}'


def load(options: argparse.Namespace, node: Node, tenants: int, stride: int) -> TrueSizes:
    """Writes one document in `stride`, and returns the sizes of all documents."""
    truth = TrueSizes()
    with child([options.kvstore, "batch", endpoint(node), "--timeout=60s"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as importer:
        assert importer.stdin
        for position, (tenant, key, value) in enumerate(documents(options, tenants)):
            truth.keys[tenant] += 1
            truth.sizes[tenant] += len(key) + len(value)
            if position % stride == 0:
                importer.stdin.write(f'{{"key":"{key}","value":{value}}}\n')

        importer.stdin.close()
        require(importer.wait() == 0, "the import failed")

    truth.keys[PREFIX] = truth.keys.total()
    truth.sizes[PREFIX] = truth.sizes.total()
    return truth


def measure(options: argparse.Namespace, node: Node, truth: TrueSizes, label: str) -> None:
    seconds = []
    for _ in range(ROUNDS):
        started = time.monotonic()
        usage = json.loads(run(options.kvstore, "usage", PREFIX, "--output=json", endpoint(node)))
        seconds.append(time.monotonic() - started)

    folders = usage["folders"]
    largest = [tenant for tenant, _ in truth.sizes.most_common(11)[1:]]
    found = len({folder["prefix"] for folder in folders}.intersection(largest))
    times = f"{statistics.median(seconds):.2f} s | {max(seconds):.2f} s"
    errors = " | ".join(truth.errors(part) for part in ([usage["total"]], folders[:1], folders[:10]))
    print(f"| {label} | {times} | {len(folders)} | {found} | {errors} |", flush=True)
    require(folders[0]["prefix"] == largest[0], f"the largest tenant is {largest[0]}, not {folders[0]['prefix']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", help="the binary")
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--tenants", type=int, nargs="+", help="default: 1,000, and a tenth of the keys")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--key-groups", action="store_true", help="keep each tenant in one shard")
    parser.add_argument("--engine", choices=("lsm", "sled"), default="lsm")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()

    tenant_counts = options.tenants or [1_000, options.keys // 10]
    if not all(100 <= tenants <= options.keys // 2 for tenants in tenant_counts):
        parser.error("the number of tenants must be from 100 to half of the keys")
    if options.key_groups and options.shards == 1:
        parser.error("--key-groups needs several --shards")

    settings = ["kvstore.check.interval=0s", f"kvstore.storage.engine={options.engine}"]
    if options.shards > 1:
        settings += [f"kvstore.hash-ring.shards={options.shards}", "kvstore.hash-ring.split-at-start=true"]
    if options.key_groups:
        settings.append("kvstore.hash-ring.key-group-segments=2")

    print(f"{options.keys:,} keys, {options.shards} shards, {options.engine}, seed {options.seed}. Errors are of bytes / keys.\n")
    print("| Tenants | State | Median | Slowest | Listed | Of the largest 10 | Total | Largest | Worst of the first 10 |")
    print("|---" * 9 + "|")
    for tenants in tenant_counts:
        with cluster(options.kvstore, 1, settings) as (node,):
            measure(options, node, load(options, node, tenants, 1), f"{tenants:,} | loaded")
            measure(options, node, load(options, node, tenants, 7), f"{tenants:,} | a seventh overwritten")


if __name__ == "__main__":
    main()

"""Measures what key history costs puts and reads, in alternating rounds. See benches/README.md."""

import argparse
import json
import random
from contextlib import ExitStack

from tests.system.harness import Node, cluster, require, run
from tests.system.harness.alternating import add_load_options, compare, endpoint

# The prefix of the keys of `kvstore bench`.
PREFIX = "bench"
VERSIONS_BEFORE_READS = 100
VERSIONS_OF_PUTS = 20
BATCH_KEYS = 1_000


def random_document(size: int) -> str:
    return json.dumps(random.randbytes(size // 2 - 1).hex())


def write_versions(options: argparse.Namespace, node: Node, versions: int) -> None:
    """Writes each key `versions` times. The load generator writes the last version, because it verifies the values that it reads."""
    for _ in range(versions - 1):
        for first in range(0, options.keys, BATCH_KEYS):
            numbers = range(first, min(first + BATCH_KEYS, options.keys))
            entries = {f"{PREFIX}{number:011}": random_document(options.value_size) for number in numbers}
            status, body = node.request("/api/v1/kv/batch", entries)
            require(200 <= status < 300, f"a batch failed with status {status}: {body!r}")

    load = (f"--keys={options.keys}", f"--value-size={options.value_size}", "--duration=100ms", "--rounds=1")
    run(options.kvstore, "bench", endpoint(node), *load)
    run(options.kvstore, "flush", endpoint(node))


def measure(options: argparse.Namespace, workload: str, versions: int) -> None:
    """Compares new nodes whose keys all have `versions` versions, so that each put also trims one."""
    binaries = dict.fromkeys(("none", "other keys", "these keys"), options.kvstore)
    if options.baseline:
        binaries["baseline"] = options.baseline

    with ExitStack() as stack:
        nodes = {name: stack.enter_context(cluster(binary, 1, ["kvstore.check.interval=0s"]))[0] for name, binary in binaries.items()}
        for name, prefix in (("other keys", "config/"), ("these keys", PREFIX)):
            run(options.kvstore, "history", "enable", f"--prefix={prefix}", f"--versions={versions}", endpoint(nodes[name]))
        for node in nodes.values():
            write_versions(options, node, versions)

        _, page = nodes["these keys"].request(f"/api/v1/history?key={PREFIX}{0:011}")
        require(len(json.loads(page)["versions"]) == versions, f"the first key does not have {versions} versions")

        for transport in ("unary", "session"):
            compare(options, nodes, workload, transport)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_load_options(parser, keys=10_000)
    parser.add_argument("--value-size", type=int, default=256)
    options = parser.parse_args()

    print("| Workload | Policy | Operations/s | Server CPU, µs | Ratio to none (range) |\n|---|---|---|---|---|")
    measure(options, "put", VERSIONS_OF_PUTS)
    measure(options, "get", VERSIONS_BEFORE_READS)


if __name__ == "__main__":
    main()

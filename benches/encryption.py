"""Compares a node with and without encryption at rest, in alternating rounds. See benches/README.md."""

import argparse
import os
import tempfile
from contextlib import ExitStack

from tests.system.harness import cluster, run
from tests.system.harness.alternating import add_load_options, compare, endpoint, measure

# The gets come first, because the puts fill the memtable.
WORKLOADS = (("get", "unary"), ("get", "session"), ("put", "unary"), ("put", "session"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_load_options(parser, keys=100_000)
    parser.add_argument("--value-size", default="256")
    parser.add_argument("--block-cache", default="1MB", help="the default holds the indexes and filters, but hardly any data")
    options = parser.parse_args()

    with tempfile.NamedTemporaryFile(buffering=0) as key, ExitStack() as stack:
        key.write(os.urandom(32))
        variants = {"off": (options.kvstore, []), "on": (options.kvstore, [f"kvstore.storage.encryption.key-files={key.name}"])}
        if options.baseline:
            variants["baseline"] = (options.baseline, [])

        settings = (f"kvstore.storage.block-cache.max-size={options.block_cache}", "kvstore.check.interval=0s")
        nodes = {name: stack.enter_context(cluster(binary, 1, [*settings, *extra]))[0] for name, (binary, extra) in variants.items()}
        for node in nodes.values():
            measure(options, node)
            run(options.kvstore, "flush", endpoint(node))

        print("| Workload | Encryption | Operations/s | Server CPU, µs | Ratio to off (range) |\n|---|---|---|---|---|")
        for workload, transport in WORKLOADS:
            compare(options, nodes, workload, transport)


if __name__ == "__main__":
    main()

"""Compares standalone nodes with `kvstore bench`. The rounds alternate, so that noise affects all nodes alike."""

import argparse
import json
from statistics import median

from tests.system.harness import Node, run


def add_load_options(parser: argparse.ArgumentParser, keys: int) -> None:
    parser.add_argument("kvstore", help="the binary")
    parser.add_argument("--baseline", help="an earlier binary, which runs without the measured feature")
    parser.add_argument("--keys", type=int, default=keys)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--duration", default="1s")


def endpoint(node: Node) -> str:
    return f"--endpoint=http://{node.host}:{node.peer_port}"


def measure(options: argparse.Namespace, node: Node, *arguments: str) -> tuple[float, float]:
    """Runs one round, and returns its rate and the server's CPU time per operation."""
    load = (f"--keys={options.keys}", f"--value-size={options.value_size}", f"--duration={options.duration}", "--rounds=1", "--warmup=100ms")
    output = run(options.kvstore, "bench", endpoint(node), f"--server-pid={node.process.pid}", "--output=json", *load, *arguments)
    result = json.loads(output)["product"]
    return result["rate"]["median"], result["server_cpu_us"]["median"]


def compare(options: argparse.Namespace, nodes: dict[str, Node], workload: str, transport: str) -> None:
    """Prints one table row for each node, with the ratio of its rate to that of the first node."""
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in nodes}
    for number in range(options.rounds):
        for name in sorted(nodes, reverse=number % 2 == 1):
            results[name].append(measure(options, nodes[name], "--no-preload", f"--workload={workload}", f"--transport={transport}"))

    for name, rounds in results.items():
        ratios = [rate / plain for (rate, _), (plain, _) in zip(rounds, next(iter(results.values())))]
        rate, cpu = map(median, zip(*rounds))
        spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {workload}, {transport} | {name} | {rate:,.0f} | {cpu:.1f} | {spread} |", flush=True)

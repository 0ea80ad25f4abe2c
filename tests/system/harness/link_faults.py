"""Faults of the links between nodes. Each fault raises `Failure` if it did not take effect."""

import fcntl
import itertools
import json
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests.system.harness import Node, require, run
from tests.system.harness.network import Network
from tests.system.harness.tasks import background

Link = tuple[Node, Node]

TUNSETIFF = 0x4004_54CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
RELAY_TABLES = itertools.count(100)
RELAY_PACKETS_MAX = 10_000


def both_directions(links: list[Link]) -> list[Link]:
    return links + [(target, source) for source, target in links]


@contextmanager
def diverted(network: Network, links: list[Link], action: str) -> Iterator[None]:
    """Applies the action of a routing rule to the links' packets."""
    rules = [f"iif from-{source.name} to {target.host} {action}" for source, target in both_directions(links)]
    network.router.ip(*(f"rule add {rule}" for rule in rules))
    try:
        yield
    finally:
        network.router.ip(*(f"rule delete {rule}" for rule in rules))


@contextmanager
def cut(network: Network, links: list[Link]) -> Iterator[None]:
    """Drops the links' packets silently."""
    with diverted(network, links, "blackhole"):
        for source, target in both_directions(links):
            require(network.probe(source, target, 0.1) is None, f"{source.name} still reaches {target.name}")
        yield

    for source, target in both_directions(links):
        require(network.probe(source, target, 1) is not None, f"{source.name} does not reach {target.name} after the cut")


@contextmanager
def lossy(network: Network, directions: list[Link], percent: int) -> Iterator[None]:
    """Drops a random share of the packets from each source to its target."""
    nft = [*network.router.prefix, "nft"]
    run(*nft, "add table ip loss; add chain ip loss forward { type filter hook forward priority 0; }")
    for source, target in directions:
        packets = f'iifname "from-{source.name}" ip daddr {target.host}'
        run(*nft, f"add rule ip loss forward {packets} numgen random mod 100 < {percent} counter drop")
    yield

    rules = [item["rule"] for item in json.loads(run(*nft, "--json", "list table ip loss"))["nftables"] if "rule" in item]
    dropped = [part["counter"]["packets"] for rule in rules for part in rule["expr"] if "counter" in part]
    require(len(dropped) == len(directions) and all(dropped), f"not every link dropped packets: {dropped}")
    run(*nft, "delete table ip loss")


def relay(device: int, delay: float, stop: threading.Event) -> None:
    """Writes each packet back to the TUN device after the delay. This replaces netem, which some kernels lack."""
    queue: deque[tuple[float, bytes]] = deque()
    while not stop.is_set():
        timeout = max(queue[0][0] - time.monotonic(), 0) if queue else delay
        if select.select([device], [], [], timeout)[0]:
            require(len(queue) < RELAY_PACKETS_MAX, "the delay relay is overloaded")
            queue.append((time.monotonic() + delay, os.read(device, 1 << 16)))

        while queue and queue[0][0] <= time.monotonic():
            os.write(device, queue.popleft()[1])


@contextmanager
def delayed(network: Network, links: list[Link], round_trip: float) -> Iterator[None]:
    delay = round_trip / 2
    table = next(RELAY_TABLES)
    name = f"relay{table}"
    with ExitStack() as stack:
        device = network.router.call(lambda: os.open("/dev/net/tun", os.O_RDWR))
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        network.router.ip(f"link set dev {name} up", f"route add default dev {name} table {table}")

        stack.enter_context(background(lambda stop: relay(device, delay, stop)))
        stack.enter_context(diverted(network, links, f"table {table}"))
        yield

        for source, target in both_directions(links):
            # A busy machine may delay a single probe further.
            probes = (network.probe(source, target, 1) for _ in range(5))
            is_delayed = any(seconds and delay <= seconds < 1.2 * delay for seconds in probes)
            require(is_delayed, f"the delay from {source.name} to {target.name} is not {delay} s")


@contextmanager
def limited(network: Network, nodes: list[Node], megabits: int, queue_ms: int) -> Iterator[None]:
    """Limits each direction of the nodes' links with a token bucket. A node's peers share its bandwidth."""
    router = network.router
    interfaces = [f"{direction}-{node.name}" for node in nodes for direction in ("up", "down")]
    bytes_per_second = megabits * 125_000
    burst = max(bytes_per_second // 100, 4_096)

    start = time.monotonic()
    for interface in interfaces:
        router.tc(f"qdisc add dev {interface} root tbf rate {megabits}mbit burst {burst} latency {queue_ms}ms")
    yield

    buckets = [qdisc for qdisc in json.loads(router.tc("-json -statistics qdisc show")) if qdisc["kind"] == "tbf"]
    allowed = bytes_per_second * (time.monotonic() - start) + burst
    require(any(bucket["overlimits"] for bucket in buckets), "the bandwidth limit delayed no packet")
    require(all(bucket["bytes"] <= allowed for bucket in buckets), f"a link carried more than {megabits} Mbit/s")

    for interface in interfaces:
        router.tc(f"qdisc delete dev {interface} root")

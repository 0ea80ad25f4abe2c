"""A routed network of anonymous namespaces, which the kernel removes when the benchmark's processes exit.

    benchmark --- [clients] node [peers] --- [down-N] router: down-N -> up-N -> from-N -> down-M

Clients reach a node over a separate link that has no faults. In the router, a packet from node N first crosses the veth pair
up-N/from-N, which is the node's uplink. A queue on the node's own interface would never fill, because TCP Small Queues
throttles local senders. No namespace has a route to the machine's network.
"""

import itertools
import os
import select
import socket
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.system.harness import Node, child, require, run
from tests.system.harness.tasks import first_line

# Without ARP, an interface sends to its own hardware address, so all interfaces share one.
HARDWARE_ADDRESS = "02:00:00:00:00:01"
SUBNETS = itertools.count(1)


def configure(commands: list[str], prefix: list[str]) -> None:
    """Runs `ip` commands in one process."""
    result = subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"ip failed: {result.stderr.strip()}")


def enable(interface: str) -> str:
    return f"link set dev {interface} address {HARDWARE_ADDRESS} arp off up"


class Namespace:
    def __init__(self, stack: ExitStack) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo created; read -r _"]
        holder = stack.enter_context(child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        first_line(holder, "cannot create a network namespace")

        self.pid = holder.pid
        self.path = Path(f"/proc/{self.pid}/ns/net")
        self.prefix = ["nsenter", f"--net={self.path}"]

    def ip(self, *commands: str) -> None:
        configure(list(commands), self.prefix)

    def tc(self, arguments: str) -> str:
        return run(*self.prefix, "tc", *arguments.split())

    def call[T](self, function: Callable[[], T]) -> T:
        """Calls the function in a thread inside the namespace. A socket that it returns stays in the namespace."""

        def enter_and_call() -> T:
            with self.path.open() as file:
                os.setns(file, os.CLONE_NEWNET)
            return function()

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(enter_and_call).result()

    def sent_bytes(self, interface: str) -> int:
        lines = Path(f"/proc/{self.pid}/net/dev").read_text().splitlines()
        return next(int(fields[9]) for fields in map(str.split, lines) if fields[0] == f"{interface}:")


def enable_forwarding() -> None:
    settings = Path("/proc/sys/net/ipv4")
    (settings / "ip_forward").write_text("1")
    # Packets enter the router a second time, through an interface that does not lead to their source.
    for interface in ("all", "default"):
        (settings / "conf" / interface / "rp_filter").write_text("0")


class Network:
    def __init__(self, congestion_control: str, stack: ExitStack) -> None:
        self.congestion_control = congestion_control
        self.stack = stack
        self.subnet = next(SUBNETS)
        self.namespaces: dict[Node, Namespace] = {}

        self.router = Namespace(stack)
        self.router.call(enable_forwarding)

    def add_node(self, home: Path, logs: Path) -> Node:
        number = len(self.namespaces) + 1
        node = Node(f"n{number}", home, logs, f"10.{self.subnet}.0.{number}")
        namespace = Namespace(self.stack)
        self.namespaces[node] = namespace

        self.router.ip(
            f"link add name down-{node.name} type veth peer name peers netns {namespace.pid}",
            f"link add name up-{node.name} type veth peer name from-{node.name}",
            *(enable(f"{role}-{node.name}") for role in ("down", "up", "from")),
            f"rule add iif down-{node.name} table {number}",
            f"route add default dev up-{node.name} table {number}",
            f"route add {node.host} dev down-{node.name}",
        )

        client_link = f"to-{self.subnet}-{node.name}"
        client_host = f"10.{self.subnet}.1.{number}"
        namespace.ip(
            f"link add name clients type veth peer name {client_link} netns {os.getpid()}",
            "link set dev lo up",
            enable("peers"),
            enable("clients"),
            f"address add {node.host}/32 dev peers",
            f"route add 10.{self.subnet}.0.0/24 dev peers congctl {self.congestion_control}",
            f"route add {client_host} dev clients",
        )
        configure([enable(client_link), f"address add {client_host} peer {node.host} dev {client_link}"], [])
        return node

    def sent_bytes(self, node: Node) -> int:
        """Returns the bytes that have crossed the node's uplink to its peers."""
        return self.router.sent_bytes(f"up-{node.name}")

    def received_bytes(self, node: Node) -> int:
        return self.router.sent_bytes(f"down-{node.name}")

    def udp_socket(self, node: Node) -> socket.socket:
        return self.namespaces[node].call(lambda: socket.socket(type=socket.SOCK_DGRAM))

    def probe(self, source: Node, target: Node, timeout: float) -> float | None:
        """Returns the one-way delay of a datagram in seconds, or None if it does not arrive."""
        with self.udp_socket(source) as sender, self.udp_socket(target) as receiver:
            receiver.bind((target.host, 0))
            start = time.monotonic()
            sender.sendto(b"probe", receiver.getsockname())
            has_arrived = select.select([receiver], [], [], timeout)[0]
            return time.monotonic() - start if has_arrived else None

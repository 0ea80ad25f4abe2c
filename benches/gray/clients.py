"""The clients of a cluster: single requests, paced load and a lock holder."""

import base64
import http.client
import json
import os
import random
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.system.harness import NETWORK_ERRORS, Node, child, sleep
from tests.system.harness.tasks import first_line

from .systems import Cluster, Request

OK = "OK"
KEYS = 1_000
SMALL_VALUE_BYTES = 100


def document(size: int = SMALL_VALUE_BYTES) -> str:
    """Returns a random JSON string of `size` bytes, which LZ4 cannot compress."""
    return f'"{base64.b64encode(os.urandom(size)).decode()[: size - 2]}"'


@dataclass
class Call:
    start: float
    end: float
    outcome: str

    @property
    def seconds(self) -> float:
        return self.end - self.start


class Client:
    """An HTTP/1.1 connection to one node. It reconnects after an error, but never retries a request."""

    def __init__(self, cluster: Cluster, node: Node, timeout: float) -> None:
        self.cluster = cluster
        self.connection = http.client.HTTPConnection(node.host, node.http_port, timeout=timeout)

    def close(self) -> None:
        self.connection.close()

    def call(self, request: Request) -> Call:
        start = time.monotonic()
        outcome = self.send(request)
        return Call(start, time.monotonic(), outcome)

    def send(self, request: Request) -> str:
        try:
            # A node may reject a large request before it has read the body.
            with suppress(BrokenPipeError, ConnectionResetError):
                self.connection.request(*request)
            response = self.connection.getresponse()
            body = response.read()
        except NETWORK_ERRORS:
            self.close()
            return "no response"

        if response.status == 200:
            return OK
        with suppress(ValueError):
            if name := self.cluster.error_name(json.loads(body)):
                return name
        return f"HTTP {response.status}"


def call(cluster: Cluster, node: Node, request: Request, timeout: float) -> Call:
    with closing(Client(cluster, node, timeout)) as client:
        return client.call(request)


class Load:
    """Closed-loop clients, spread over the endpoints, that record their calls."""

    def __init__(self, cluster: Cluster, endpoints: list[Node], next_request: Callable[[], Request]) -> None:
        self.cluster = cluster
        self.endpoints = endpoints
        self.next_request = next_request
        self.calls: list[Call] = []

    def run(self, stop: threading.Event) -> None:
        clients = self.cluster.options.clients
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(lambda index: self.run_client(index, stop), range(clients)))

    def run_client(self, index: int, stop: threading.Event) -> None:
        options = self.cluster.options
        node = self.endpoints[index % len(self.endpoints)]
        due = time.monotonic() + options.pace * index / options.clients

        with closing(Client(self.cluster, node, options.timeout)) as client:
            while not stop.wait(due - time.monotonic()):
                result = client.call(self.next_request())
                self.calls.append(result)
                if result.outcome != OK:
                    stop.wait(0.02)
                # A late client does not catch up, because a burst would hide the outage.
                due = max(due + options.pace, time.monotonic())

    def acknowledged(self, origin: float) -> list[float]:
        """Returns the sorted times at which calls succeeded, relative to `origin`."""
        return sorted(call.end - origin for call in self.calls.copy() if call.outcome == OK)


def put_load(cluster: Cluster, endpoints: list[Node], value_bytes: int = SMALL_VALUE_BYTES) -> Load:
    return Load(cluster, endpoints, lambda: cluster.put_request(f"key-{random.randrange(KEYS)}", document(value_bytes)))


class Lock:
    """A lock with the default TTL, which the system's command-line tool holds until the stack closes."""

    def __init__(self, cluster: Cluster, name: str, endpoints: list[Node], logs: Path, stack: ExitStack) -> None:
        self.cluster = cluster
        self.name = name
        self.endpoints = endpoints

        command = cluster.lock_command(name, endpoints)
        with (logs / "lock.log").open("w") as log:
            self.holder = stack.enter_context(child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log))
        self.lease = first_line(self.holder, "cannot take a lock")

    def state(self) -> str:
        """Also reads the lock's key, because a holder may not have noticed yet that its lease has expired."""
        for node in self.endpoints * 3:
            if self.holder.poll() is not None:
                return "lost"
            if (exists := self.cluster.lock_exists(self.name, node)) is not None:
                return "kept" if exists else "lost"
            sleep(0.5)
        return "unknown"

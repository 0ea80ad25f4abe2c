"""Runs a steady mixed load on three nodes with every feature on, and checks that memory, disk use and open files level off.

The nodes use TLS, users, encryption at rest, four shards, indexes, key history, quotas, continuous backup and consistency checks. The key
space is bounded, and nothing is retained for more than ten minutes, so the last third of the run must need no more than the second.
"""

import argparse
import http.client
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from tests.system.harness import NETWORK_ERRORS, Failure, Node, require, run, serve_command, wait_ready

MIB = 1 << 20
TENANTS = 20
KEYS_PER_TENANT = 100
SAMPLE_SECONDS = 5
CALL_TIMEOUT = 60.0
RETRYABLE = (0, 429, 503, 504)

# The share by which a peak may grow. Flushes, compactions and backups make each resource oscillate.
GROWTH_MAX = 0.15

# The logs and memtables are small, so that each goes through many cycles.
SETTINGS = (
    "kvstore.hash-ring.shards=4",
    "kvstore.hash-ring.split-at-start=true",
    "kvstore.storage.memtable.max-size=2MB",
    "kvstore.storage.block-cache.max-size=8MB",
    "kvstore.raft.log-max-size=64MB",
    "kvstore.raft.snapshot-log-size=2MB",
    "kvstore.watch.history-time=5m",
    "kvstore.compaction.interval=1m",
    "kvstore.check.start-delay=1m",
    "kvstore.check.interval=5m",
)

SETUP = (
    "index create by-total --pattern tenants/*/orders/ --fields status,total",
    "index create by-tag --pattern tenants/*/orders/ --fields each(tags)",
    "history enable --pattern tenants/*/orders/ --versions 5 --keep 5m",
    "quota set --pattern tenants/*/ --max-bytes 100MB",
    "backup schedule --every 5m --keep-last 2 --continuous 10m",
)


def start_cluster(binary: str, home: Path, stack: ExitStack) -> tuple[list[Node], list[str]]:
    """Returns the ready nodes, and the options with which the CLI reaches them as the administrator."""
    nodes = [Node(f"n{index}", home, home) for index in range(3)]
    run("env", "-C", home, binary, "cert", "create", *(f"{node.name}={node.host}" for node in nodes))
    for name in ("data.key", "backup.key"):
        (home / name).write_bytes(os.urandom(32))

    for node in nodes:
        paths = (
            f"kvstore.security.dir={home}/security/{node.name}",
            f"kvstore.storage.encryption.key-files={home}/data.key",
            f"kvstore.backup.key-file={home}/backup.key",
            f"kvstore.backup.url={home}/backups",
        )
        node.start(serve_command(binary, node, nodes, SETTINGS + paths), stack)
    wait_ready(nodes)

    return nodes, [f"--endpoint=https://{nodes[0].host}:{nodes[0].peer_port}", f"--security={home}/security/admin", "--timeout=60s"]


class Load:
    """One client that sends each kind of request to random nodes."""

    def __init__(self, nodes: Sequence[Node], token: str, seed: int) -> None:
        self.nodes = nodes
        self.headers = {"authorization": f"Bearer {token}"}
        self.random = random.Random(seed)
        self.watch_token = ""
        self.retries = 0

        operations = {self.put: 30, self.get: 20, self.transfer: 10, self.session: 10, self.query: 10, self.report: 5, self.poll: 5}
        operations |= {self.lease: 4, self.delete: 5, self.snapshot: 1}
        self.operations: list[Callable[[], None]] = [operation for operation, weight in operations.items() for _ in range(weight)]

    def send(self, path: str, body: object) -> tuple[int, bytes]:
        node = self.random.choice(self.nodes)
        node.require_running()
        with suppress(*NETWORK_ERRORS), closing(http.client.HTTPConnection(node.host, node.http_port, timeout=CALL_TIMEOUT)) as connection:
            connection.request("GET" if body is None else "POST", f"/api/v1/{path}", None if body is None else json.dumps(body), self.headers)
            response = connection.getresponse()
            return response.status, response.read()
        return 0, b""

    def call(self, path: str, body: object = None) -> Any:
        """Returns the response. Retries transient errors, and fails after any other error."""
        deadline = time.monotonic() + CALL_TIMEOUT
        status, text = self.send(path, body)
        while status in RETRYABLE and time.monotonic() < deadline:
            self.retries += 1
            time.sleep(0.2)
            status, text = self.send(path, body)

        require(status == 200, f"{path} returned {status}: {text[:400]!r}")
        return json.loads(text)

    def write(self, *operations: object) -> None:
        self.call("txn", {"operations": operations, "requestId": self.random.randbytes(16).hex()})

    def tenant(self) -> str:
        return f"tenants/t{self.random.randrange(TENANTS)}/"

    def key(self, folder: str = "orders") -> str:
        return f"{self.tenant()}{folder}/{self.random.randrange(KEYS_PER_TENANT)}"

    def document(self) -> str:
        status = self.random.choice(("open", "paid"))
        tags = self.random.sample(range(20), 3)
        return json.dumps({"status": status, "total": self.random.randrange(1_000), "tags": tags, "note": self.random.randbytes(500).hex()})

    def put(self) -> None:
        self.write({"put": {"key": self.key(), "value": self.document()}})

    def get(self) -> None:
        self.call("kv/batch-get", {"keys": [self.key()]})

    def transfer(self) -> None:
        patch = {"key": self.key(), "merge": '{"status":"paid"}', "create": True}
        self.write({"add": {"key": self.key("debits"), "by": 1}}, {"add": {"key": self.key("credits"), "by": -1}}, {"patch": patch})

    def session(self) -> None:
        """Writes a key that is never used again, and that expires."""
        self.write({"put": {"key": f"{self.tenant()}sessions/{self.random.randbytes(8).hex()}", "value": self.document(), "ttl": 30}})

    def query(self) -> None:
        self.call("query", {"prefix": f"{self.tenant()}orders/", "filter": [{"pointer": "/status", "equal": '"open"'}], "orderBy": "/total", "limit": 10})

    def report(self) -> None:
        self.call("aggregate", {"prefix": f"{self.tenant()}orders/", "fields": ["/total"], "groupBy": "/status"})
        self.call(f"history?key={self.key()}")

    def poll(self) -> None:
        self.watch_token = self.call("poll", {"prefixes": ["tenants/"], "token": self.watch_token, "wait": 1})["token"]

    def lease(self) -> None:
        lease = self.call("leases", {"ttl": 120, "requestId": self.random.randbytes(16).hex()})["id"]
        self.write({"put": {"key": self.key("locks"), "value": "1", "lease": lease}})

    def delete(self) -> None:
        self.write({"delete": {"key": self.key()}})

    def snapshot(self) -> None:
        self.call("range", {"prefix": self.tenant(), "consistency": "SNAPSHOT", "limit": 10})

    def run_until(self, deadline: float, rate: int) -> int:
        """Runs at most `rate` operations per second, and returns their number."""
        count = 0
        while (started := time.monotonic()) < deadline:
            self.random.choice(self.operations)()
            count += 1
            time.sleep(max(0, started + 1 / rate - time.monotonic()))
        return count


def disk_mib(directory: Path) -> float:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total / MIB


def sample(nodes: Sequence[Node], home: Path) -> dict[str, float]:
    usage = {"backups, MiB": disk_mib(home / "backups")}
    for node in nodes:
        node.require_running()
        process = Path("/proc", str(node.process.pid))
        anonymous_kib = (process / "status").read_text().partition("RssAnon:")[2].split()[0]

        usage[f"{node.name} memory, MiB"] = int(anonymous_kib) / 1_024
        usage[f"{node.name} disk, MiB"] = disk_mib(node.directory)
        usage[f"{node.name} open files"] = len(os.listdir(process / "fd"))
    return usage


def report_growth(samples: Sequence[dict[str, float]]) -> list[str]:
    """Prints each resource's peak in each third of the run, and returns the resources that kept growing."""
    thirds = [samples[len(samples) * part // 3 : len(samples) * (part + 1) // 3] for part in range(3)]
    growing = []
    for resource in samples[0]:
        peaks = [max(usage[resource] for usage in third) for third in thirds]
        print(f"{resource:<18}", *(f"{peak:8.0f}" for peak in peaks))
        if peaks[2] > peaks[1] * (1 + GROWTH_MAX):
            growing.append(resource)
    return growing


def check(binary: str, minutes: int, rate: int, seed: int) -> None:
    # /tmp may be a tmpfs.
    with tempfile.TemporaryDirectory(prefix="kvstore-", dir="/var/tmp") as directory, ExitStack() as stack:
        home = Path(directory)
        nodes, options = start_cluster(binary, home, stack)
        for command in SETUP:
            run(binary, *command.split(), *options)

        # A secured node accepts plaintext from its own machine.
        load = Load(nodes, run(binary, "token", "create", "admin", *options).strip(), seed)
        started = time.monotonic()
        samples = []
        operations = 0
        for number in range(1, minutes * 60 // SAMPLE_SECONDS + 1):
            operations += load.run_until(started + number * SAMPLE_SECONDS, rate)
            samples.append(sample(nodes, home))

        print(f"{operations} operations, {load.retries} retries; peaks in each third of the run:")
        growing = report_growth(samples)
        run(binary, "cluster", "check", *options)
        run(binary, "backup", "verify", home / "backups", "--deep", "--key-file", home / "backup.key")
        require(not growing, f"still growing: {'; '.join(growing)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", type=os.path.abspath, help="the server binary")
    parser.add_argument("--minutes", type=int, default=60, choices=range(1, 1_441), metavar="N", help="the duration (default: 60)")
    parser.add_argument("--rate", type=int, default=100, choices=range(1, 10_001), metavar="N", help="operations per second (default: 100)")
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    options = parser.parse_args()

    print(f"seed {options.seed}", flush=True)
    try:
        check(options.kvstore, options.minutes, options.rate, options.seed)
    except Failure as error:
        sys.exit(f"mixed-load: {error}")


if __name__ == "__main__":
    main()

"""Grows a secured cluster from three nodes to nine and back, and checks that it loses nothing.

The cluster passes through 1, 9, 3 and 1 shards. A node is killed during each copy, and all nodes are restarted in turn during the first and
the last copy. Meanwhile, clients transfer money between accounts and hold a lock, and 1,000 watchers follow counters. The drill fails if
a watcher misses or repeats a change or is reset, a resharding copies more than 1.3 times the data, or a switch pauses writes for a second.

The script needs the Python client, of any release from 0.4.0 on, and about ten times the data size in disk space.
"""

import argparse
import asyncio
import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from kvstore import AsyncClient, Client, Entry, add, put

from tests.system.harness import METRICS_PATH, Failure, Node, client_tls, require, run, serve_command, sum_metric, wait_until

DOCUMENT_BYTES = 2_000
BATCH_DOCUMENTS = 500
ACCOUNTS = [f"account/{number}" for number in range(50)]
TRANSFER_THREADS = 3
WATCHERS = 1_000
COUNTERS = 100
COPY_RATIO_MAX = 1.3
PAUSE_MS_MAX = 1_000
STEP_TIMEOUT = 900.0
STARTED = time.monotonic()


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED:5.0f} s  {text}", flush=True)


def document(number: int) -> tuple[str, str]:
    """Returns a key and its JSON text, which is random so that it compresses poorly."""
    return f"document/{number:09}", f'"{random.Random(number).randbytes(DOCUMENT_BYTES // 2).hex()}"'


class Deployment:
    """The nodes, and the commands of their operator."""

    def __init__(self, binary: str, home: Path, logs: Path, data_bytes: int, stack: ExitStack) -> None:
        self.binary = os.path.abspath(binary)
        self.security = home / "security"
        self.data_bytes = data_bytes
        # One node then copies for 100 seconds, which leaves time for a rolling restart.
        self.move_rate = data_bytes // 100
        # A restart clears a node's metrics.
        self.copied_before_restarts = 0.0
        self.stack = stack
        self.nodes = [Node(f"n{number}", home, logs) for number in range(1, 10)]
        self.founders = self.nodes[:3]

        run(self.binary, "cert", "create", "--out", self.security, *(f"{node.name}={node.host}" for node in self.nodes))
        os.environ["KVSTORE_SECURITY_DIR"] = str(self.security / "admin")
        os.environ["KVSTORE_ENDPOINTS"] = ",".join(f"https://{node.host}:{node.peer_port}" for node in self.founders)

    def start(self, nodes: list[Node]) -> None:
        for node in nodes:
            settings = [f"kvstore.security.dir={self.security / node.name}", f"kvstore.cluster.move-rate={self.move_rate}B"]
            if node in self.founders:
                command = serve_command(self.binary, node, self.founders, settings)
            else:
                seeds = ",".join(f"{seed.host}:{seed.peer_port}" for seed in self.founders)
                command = [*serve_command(self.binary, node, [], settings), f"--join={seeds}"]
            node.start(command, self.stack)

        wait_until("the nodes are ready", lambda: all(map(self.is_ready, nodes)))

    def is_ready(self, node: Node) -> bool:
        node.require_running()
        command = [self.binary, "health", f"--endpoint=https://{node.host}:{node.peer_port}"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def query(self, *arguments: str) -> Any:
        """Returns the first result of a command."""
        return json.loads(run(self.binary, *arguments, "--output=json", "--timeout=60s").splitlines()[0])

    def settle(self, size: int) -> None:
        def is_settled() -> bool:
            nodes = self.query("node", "list")["nodes"]
            return len(nodes) == size and all(node["state"] == "up" and not node["moving"] for node in nodes)

        wait_until(f"the cluster has {size} nodes and no replica moves", is_settled, STEP_TIMEOUT, interval=1)
        report(f"{size} nodes")

    def copied_by(self, node: Node) -> float:
        context = client_tls(self.security / "admin")
        with urlopen(f"https://{node.host}:{node.http_port}{METRICS_PATH}", context=context, timeout=60) as response:
            return sum_metric(response.read().decode(), "kvstore_resharding_copied_bytes_total", node.name)

    def restart(self, node: Node, how: signal.Signals) -> None:
        sampled = time.monotonic()
        copied = self.copied_by(node)
        node.stop(how)

        # Assume that a node which has copied anything continued at the full rate until it exited.
        if copied:
            self.copied_before_restarts += copied + self.move_rate * (time.monotonic() - sampled)
        self.start([node])

    def wait_for_progress(self, share: float, command: subprocess.Popen[bytes]) -> None:
        def has_copied() -> bool:
            require(command.poll() is None, "the resharding ended before the last restart")
            progress = self.query("status")["resharding"]
            return bool(progress and (progress["progress"] or 0) > share)

        wait_until(f"{share:.0%} is copied", has_copied, STEP_TIMEOUT, interval=0.5)

    def reshard(self, shards: int, rng: random.Random, rolling_restart: bool) -> None:
        """Changes the shard count, and kills the leader of a source during the copy. A rolling restart may follow."""
        members = [node for node in self.nodes if node.process.poll() is None]
        leader = rng.choice(self.query("shard", "list")["shards"])["leader"]
        restarts = [(node, signal.SIGKILL) for node in members if node.name == leader]
        if rolling_restart:
            restarts += [(node, signal.SIGTERM) for node in rng.sample(members, len(members))]

        started = time.monotonic()
        copied_earlier = self.copied_before_restarts + sum(map(self.copied_by, members))
        with subprocess.Popen([self.binary, "cluster", "split", f"--shards={shards}", "--yes"], stdout=subprocess.DEVNULL) as command:
            try:
                for number, (node, how) in enumerate(restarts, start=1):
                    self.wait_for_progress(0.6 * number / len(restarts), command)
                    self.restart(node, how)
                    report(f"restarted {node.name} after {how.name} during the copy")
                require(command.wait(STEP_TIMEOUT) == 0, "`kvstore cluster split` failed")
            finally:
                command.kill()

        wait_until(f"there are {shards} shards", lambda: len(self.query("shard", "list")["shards"]) == shards)
        copied = self.copied_before_restarts + sum(map(self.copied_by, members)) - copied_earlier
        ratio = copied / self.data_bytes
        report(f"the shard count is {shards} after {time.monotonic() - started:.0f} s, and {ratio:.2f} times the data was copied")
        require(1 <= ratio <= COPY_RATIO_MAX, f"expected 1 to {COPY_RATIO_MAX} times the data to be copied")

    def check_pauses(self) -> None:
        logs = "".join(node.log.read_text() for node in self.nodes)
        switches = re.findall(r"switched to the next layout.*pause_ms=(\d+) drain_ms=(\d+)", logs)
        require(len(switches) == 3, f"expected 3 switches in the logs, found {len(switches)}")

        for pause_ms, drain_ms in switches:
            report(f"a switch paused writes for {pause_ms} ms, after a drain of {drain_ms} ms")
            require(int(pause_ms) + int(drain_ms) < PAUSE_MS_MAX, f"writes paused for {PAUSE_MS_MAX} ms or more")


class Counters:
    """Increments counters, whose watchers must receive every value exactly once. Each watches a prefix, and thus all shards."""

    def __init__(self, stopping: threading.Event) -> None:
        self.stopping = stopping
        self.written = [0] * COUNTERS
        self.received: dict[int, int] = {}

    async def watch(self, client: AsyncClient, watcher: int) -> None:
        async for change in client.watch(prefix=f"counter/{watcher % COUNTERS}/", progress=True):
            last = self.received.setdefault(watcher, 0)
            if change.kind != "progress":
                require(change.entry and change.entry.json() == last + 1, f"watcher {watcher} received {change} after the value {last}")
                self.received[watcher] += 1

    async def increment(self, client: AsyncClient) -> None:
        for counter in itertools.cycle(range(COUNTERS)):
            if self.stopping.is_set():
                return

            self.written[counter] += 1
            await client.put(f"counter/{counter}/value", self.written[counter], request_id=str(uuid.uuid4()))
            await asyncio.sleep(0.02)

    def are_current(self) -> bool:
        return all(value == self.written[watcher % COUNTERS] for watcher, value in self.received.items())

    async def run(self) -> None:
        async with AsyncClient(timeout=60) as writing, AsyncClient(timeout=60) as watching, asyncio.TaskGroup() as tasks:
            watches = [tasks.create_task(self.watch(watching, watcher)) for watcher in range(WATCHERS)]
            await asyncio.to_thread(wait_until, "all watches have started", lambda: len(self.received) == WATCHERS)
            await self.increment(writing)
            await asyncio.to_thread(wait_until, "all watchers are current", self.are_current)
            for watch in watches:
                watch.cancel()

        report(f"{WATCHERS} watchers received {sum(self.received.values())} events, each exactly once and without a reset")


class Workload:
    """The clients, and the balances that their acknowledged transfers imply. Any failed call fails the drill."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.stopping = threading.Event()
        self.mirror: dict[str, Entry] = {}

    def transfer(self, seed: int) -> Counter[str]:
        rng = random.Random(seed)
        balances: Counter[str] = Counter()
        while not self.stopping.wait(0.01):
            payer, payee = rng.sample(ACCOUNTS, 2)
            self.client.txn(do=[add(payer, -1), add(payee, 1)], request_id=str(uuid.uuid4()))
            balances.update({payer: -1, payee: 1, "transfers": 1})
        return balances

    def hold_lock(self) -> None:
        with self.client.lock("lock", ttl=30) as lock:
            while not self.stopping.wait(0.2):
                require(self.client.txn(when=[lock.guard], do=[put("guarded", lock.token)]), "the lock was lost")
        with self.client.lock("lock", timeout=60) as successor:
            require(successor.token > lock.token, "the fencing token did not increase")

    def watch(self, client: Client) -> None:
        for change in client.watch(prefix="account/", state=True):
            require(change.kind != "reset", "the watch of the accounts was reset")
            change.apply_to(self.mirror)

    @contextmanager
    def running(self, seed: int) -> Iterator[None]:
        """Runs the clients until the block ends, and then checks their results."""
        self.client.batch_put(dict.fromkeys(ACCOUNTS, 0))
        with ThreadPoolExecutor(TRANSFER_THREADS + 3) as pool, Client(timeout=60) as watching:
            watcher = pool.submit(self.watch, watching)
            counters = pool.submit(asyncio.run, Counters(self.stopping).run())
            holder = pool.submit(self.hold_lock)
            tellers = [pool.submit(self.transfer, seed + number) for number in range(TRANSFER_THREADS)]
            try:
                yield
            finally:
                self.stopping.set()

            counters.result()
            holder.result()
            results = [teller.result() for teller in tellers]
            expected = {account: sum(result[account] for result in results) for account in ACCOUNTS}
            stored = {entry.key: entry.json() for entry in self.client.range(prefix="account/")}
            require(stored == expected, f"the balances are {stored}, but the transfers imply {expected}")

            if watcher.done():
                raise Failure(f"the watch ended: {watcher.exception()}")
            wait_until("the watch has every balance", lambda: {key: entry.json() for key, entry in self.mirror.copy().items()} == expected)

        transfers = sum(result["transfers"] for result in results)
        report(f"{transfers} transfers were applied exactly once, the lock was held, and the watch is current")


def drill(deployment: Deployment, documents: int, seed: int) -> None:
    rng = random.Random(seed)
    newcomers = deployment.nodes[3:]
    deployment.start(deployment.founders)

    with Client(timeout=60) as client:
        for first in range(0, documents, BATCH_DOCUMENTS):
            client.batch_put_text(dict(map(document, range(first, first + BATCH_DOCUMENTS))))
        report(f"stored {documents} documents")

        with Workload(client).running(seed):
            deployment.start(newcomers)
            deployment.settle(9)
            deployment.reshard(9, rng, rolling_restart=True)
            deployment.reshard(3, rng, rolling_restart=False)

            for node in newcomers:
                deployment.query("node", "remove", node.name)
            deployment.settle(3)
            for node in newcomers:
                node.stop()
            deployment.reshard(1, rng, rolling_restart=True)

        for number, entry in zip(range(documents), client.range(prefix="document/"), strict=True):
            require((entry.key, entry.text) == document(number), f"document {number} is missing or wrong")

    run(deployment.binary, "cluster", "check")
    report("all documents are intact, and the replicas are equal")
    deployment.check_pauses()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kvstore", help="the server binary")
    parser.add_argument("--megabytes", type=int, default=1_000, help="the size of the data, at least 100 (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="selects the transfers and the crashing nodes")
    parser.add_argument("--logs", type=Path, default=Path("target/resharding-drill"), help="where the nodes log (default: %(default)s)")
    options = parser.parse_args()
    if options.megabytes < 100:
        parser.error("--megabytes must be at least 100")

    report(f"--seed {options.seed} --logs {options.logs}")
    options.logs.mkdir(parents=True, exist_ok=True)
    data_bytes = options.megabytes * 1_000_000
    with tempfile.TemporaryDirectory(prefix="kvstore-") as home, ExitStack() as stack:
        deployment = Deployment(options.kvstore, Path(home), options.logs, data_bytes, stack)
        try:
            drill(deployment, data_bytes // DOCUMENT_BYTES, options.seed)
        except* Failure as failures:
            sys.exit(f"error: {failures.exceptions[0]}")


if __name__ == "__main__":
    main()

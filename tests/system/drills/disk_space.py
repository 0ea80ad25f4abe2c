"""Checks that deleting keys frees disk space without any further command.

    tests/system/run drills/disk-space [--full] PROGRAM

Fills small volumes until puts fail, restarts the nodes, deletes 99 % of the keys, and expects puts to work again.
By default the volumes have 32 MB. With --full they have 400 MB, and another case deletes 95 % of 1 GB on a large
volume and waits up to ten minutes for the bound in docs/sizing.md. That needs 25 GB in TMPDIR.
Also checks that patches and a split are rejected if their result does not fit, that the dry run of a split covers
its peak disk use, that a split or a node copy gives up its space before a put fails, and that a node starts on a volume
without a free block.

The volumes are tmpfs mounts in a private mount namespace.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.system.harness import Node, serve_command, wait_until

MIB = 1 << 20
VALUE_BYTES = 1_000
# Each batch has a key under each of 100 prefixes, so that every flush overlaps all earlier tables.
PREFIXES = 100
LOADING = threading.Lock()


def key(number: int) -> str:
    return f"{number % PREFIXES:02}/{number:08}"


def value(number: int) -> str:
    """Returns JSON text that does not compress."""
    return '"' + base64.b64encode(random.Random(number).randbytes(VALUE_BYTES * 3 // 4)).decode() + '"'


def wait(what: str, condition: Callable[[], bool], seconds: float = 120) -> float:
    """Returns how long it took until the condition held."""
    start = time.monotonic()
    wait_until(what, condition, seconds, seconds / 600)
    return time.monotonic() - start


def disk_use(node: Node, pattern: str = "*") -> int:
    """Returns the size of the matching files."""
    find = ["find", str(node.directory), "-type", "f", "-name", pattern, "-printf", "%s\n"]
    return sum(map(int, subprocess.run(find, capture_output=True, check=False).stdout.split()))


class Cluster(ExitStack):
    """Nodes with default settings. Each has a volume of the given size in MiB, or uses TMPDIR if the size is 0."""

    def __init__(self, program: str, volumes: list[int], *settings: str) -> None:
        super().__init__()
        home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.nodes = [Node(f"n{number}", home, home) for number in range(len(volumes))]
        layout = ["kvstore.hash-ring.split-at-start=true"] if len(volumes) > 3 else []
        self.program = program
        self.commands = {node: serve_command(program, node, self.nodes, [*layout, *settings]) for node in self.nodes}
        self.turns, self.keys = itertools.cycle(self.nodes), 0
        for node, size in zip(self.nodes, volumes):
            if size:
                subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}m", "none", node.directory], check=True)
                self.callback(subprocess.run, ["umount", "--lazy", str(node.directory)])
            node.start(self.commands[node], self)
        self.push(self.report_failure)

    def report_failure(self, failure: object, *_: object) -> None:
        for node in self.nodes if failure else []:
            print(f"{node.name} uses {disk_use(node) // MIB} MiB, of which {disk_use(node, '*.wal') // MIB} MiB is log")
            print(*node.log.read_text().splitlines()[-10:], sep="\n")

    def post(self, path: str, body: object) -> str | None:
        """Returns the response, or None if a disk is full. Retries other errors at the next node."""
        deadline = time.monotonic() + 120
        while True:
            assert all(node.process.poll() is None for node in self.nodes), "a node has exited"
            connection = http.client.HTTPConnection("127.0.0.1", next(self.turns).http_port, timeout=60)
            try:
                connection.request("POST", f"/api/v1/{path}", json.dumps(body))
                response = connection.getresponse()
                status, text = response.status, response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                status, text = 0, repr(error)
            finally:
                connection.close()
            if status == 200:
                return text
            if "DISK_FULL" in text or "disk-free-min" in text:
                return None
            assert time.monotonic() < deadline, f"{path}: {status} {text}"
            time.sleep(0.1)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of the CLI."""
        command = [self.program, *arguments, f"--endpoint=http://127.0.0.1:{self.nodes[0].peer_port}", "--timeout=120s"]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False, timeout=300)

    def used(self) -> list[int]:
        """Returns the used bytes of each volume."""
        return [shutil.disk_usage(node.directory).used for node in self.nodes]

    def accepts(self, path: str, body: object) -> bool:
        return self.post(path, body) is not None

    def load(self, size: int, full_seconds: float) -> int:
        """Stores `size` more bytes, unless puts fail for `full_seconds`. Returns the bytes stored."""
        first, accepted = self.keys, time.monotonic()
        while (self.keys - first) * VALUE_BYTES < size and time.monotonic() - accepted < full_seconds:
            numbers = range(self.keys, self.keys + 3 * PREFIXES)
            if self.post("kv/batch?perShard=true", {key(number): value(number) for number in numbers}) is None:
                time.sleep(0.2)
            else:
                self.keys, accepted = numbers.stop, time.monotonic()
        return (self.keys - first) * VALUE_BYTES

    def delete(self, keep_every: int) -> None:
        """Deletes the keys of all prefixes except for every `keep_every`th."""
        for prefix in range(PREFIXES):
            if prefix % keep_every:
                assert self.post("delete-range", {"prefix": f"{prefix:02}/"}), "a delete was rejected"

    def verify(self, keys: int, keep_every: int) -> None:
        """Checks a sample of the first `keys` keys."""
        numbers = random.sample(range(keys), 400) + random.choices(range(0, keys, keep_every), k=100)
        found = self.post("kv/batch-get", {"keys": [key(number) for number in set(numbers)]}) or ""
        for number in numbers:
            assert (value(number)[1:-1] in found) == (number % keep_every == 0), f"{key(number)} is wrong"


def full_volume(program: str, volumes: list[int]) -> None:
    with Cluster(program, volumes) as cluster:
        # The data at which the smallest volume would hold nothing but values.
        capacity = min(volumes) * MIB * max(len(volumes), 3) // 3
        assert cluster.load(capacity // 3, 60) >= capacity // 3, f"full at {cluster.keys} keys"
        cluster.load(2 * capacity, 4)
        keys = cluster.keys
        assert keys * VALUE_BYTES < 2 * capacity, "puts were never rejected"
        for node in cluster.nodes:
            node.stop(signal.SIGKILL)
            node.start(cluster.commands[node], cluster)
        cluster.delete(keep_every=100)
        took = wait("puts are accepted", lambda: cluster.load(1, 1) > 0)
        assert cluster.load(capacity // 4, 60) >= capacity // 4, "the space was not freed"
        for node in cluster.nodes:
            compact = [program, "compact", f"--endpoint=http://127.0.0.1:{node.peer_port}", "--timeout=120s"]
            subprocess.run(compact, env={}, check=True, stdout=subprocess.DEVNULL)
        cluster.verify(keys, keep_every=100)
        print(f"volumes of {volumes} MiB: full at {keys * VALUE_BYTES // MIB} MiB, writable {took:.1f} s after the deletes")


def oversized_results(program: str, nodes: int) -> None:
    with Cluster(program, [32] * nodes) as cluster:
        names = [f"document/{number}" for number in range(30)]
        for name in names:
            document = json.dumps([base64.b64encode(random.Random(name).randbytes(187_500)).decode()])
            wait("the document is stored", partial(cluster.accepts, "kv/batch", {name: document}))

        patches = [{"patch": {"key": name, "jsonPatch": "[]"}} for name in names]
        assert not cluster.accepts("txn", {"operations": patches}), "patches that do not fit were accepted"
        wait("one patch is accepted", partial(cluster.accepts, "txn", {"operations": patches[:1]}))

        if nodes > 1:
            cluster.load(7 * MIB, 4)
            result = cluster.run("cluster", "split", "--dry-run")
            assert result.returncode != 0 and "needs free disk space" in result.stderr, result
            assert "DISK NEEDED" in result.stdout, result
        print(f"{nodes} node(s): requests whose result does not fit are rejected")


def split_estimate(program: str, volume: int, keys: int) -> None:
    """Compares the dry run with the peak disk use of a split with three indexes."""
    with Cluster(program, [volume] * 3) as cluster, ThreadPoolExecutor() as pool:
        cluster.load(1, 60)
        for field in "abc":
            cluster.run("index", "create", f"by-{field}", "--prefix=user/", f"--fields={field}").check_returncode()
        for first in range(0, keys, 500):
            names = [f"user/{number:08}" for number in range(first, first + 500)]
            assert cluster.accepts("kv/batch", {name: json.dumps({it: os.urandom(20).hex() for it in "abc"}) for name in names})

        dry_run = cluster.run("cluster", "split", "--shards=4", "--dry-run", "--output=json")
        assert dry_run.returncode == 0, dry_run
        needed = [disk["neededBytes"] for disk in json.loads(dry_run.stdout)["prediction"]["disks"]]

        before = peak = cluster.used()
        split = pool.submit(cluster.run, "cluster", "split", "--shards=4", "--yes")
        while not split.done():
            peak = [max(pair) for pair in zip(peak, cluster.used())]
            time.sleep(0.01)
        assert split.result().returncode == 0, split.result()

        grown = [high - low for high, low in zip(peak, before)]
        print(f"a split with three indexes: estimated {needed} bytes, and used {grown}")
        assert all(actual <= estimate for actual, estimate in zip(grown, needed)), "the estimate is too low"
        assert max(needed) < 4 * max(grown), "the estimate is too high"


def split_fills_volumes(program: str) -> None:
    """Another program takes most of the free space after a split has begun."""
    settings = ["kvstore.cluster.move-rate=2MB", "kvstore.storage.disk-free-min=12MB", "kvstore.raft.log-max-size=12MB"]
    with Cluster(program, [160] * 3, *settings) as cluster, ThreadPoolExecutor() as pool:
        cluster.load(26 * MIB, 60)
        split = pool.submit(cluster.run, "cluster", "split", "--shards=4", "--yes")
        wait("the split begins", lambda: split.done() or "count is changing" in cluster.run("status").stdout)
        for node in cluster.nodes:
            # The reserve and the margin have 12 MiB each.
            (node.directory / "ballast").write_bytes(bytes(shutil.disk_usage(node.directory).free - 25 * MIB))
        before = cluster.used()

        def has_ended() -> bool:
            assert cluster.accepts("kv/batch", {"probe": value(0)}), "a put was rejected"
            return split.done()

        wait("the split ends", has_ended)
        assert "cancelled: the disk of node" in split.result().stderr, split.result()
        wait("the space is free", lambda: has_ended() and all(now < then for now, then in zip(cluster.used(), before)))
        cluster.verify(cluster.keys, keep_every=1)
        print("a split that fills the volumes is cancelled before a put fails")


def copy_during_rotation(program: str) -> None:
    """A node copy must not take the reserve, even while it rewrites the tables that have the old key."""
    with tempfile.TemporaryDirectory() as keys:
        old, new = Path(keys, "old"), Path(keys, "new")
        old.write_bytes(os.urandom(32))
        new.write_bytes(os.urandom(32))
        settings = ["kvstore.storage.disk-free-min=12MB", f"kvstore.storage.encryption.key-files={old}"]

        with Cluster(program, [160], *settings) as cluster, ThreadPoolExecutor() as pool:
            (node,) = cluster.nodes
            cluster.load(30 * MIB, 60)
            cluster.run("compact").check_returncode()
            node.stop(signal.SIGTERM)
            command = [part.replace(str(old), f"{new},{old}") for part in cluster.commands[node]]
            node.start([*command, "--set=kvstore.storage.encryption.rate=1MB"], cluster)
            assert cluster.accepts("kv/batch", {"probe": value(0)})

            ballast = node.directory / "ballast"
            ballast.write_bytes(bytes(shutil.disk_usage(node.directory).free - 30 * MIB))
            copy = pool.submit(cluster.run, "backup", "create")
            while not copy.done():
                assert shutil.disk_usage(node.directory).free > 12 * MIB, "the copy has taken the reserve"
            assert "no copy was created, because it must leave" in copy.result().stderr, copy.result()
            assert cluster.accepts("kv/batch", {"probe": value(0)}), "a put was rejected"

            ballast.unlink()
            cluster.run("backup", "create").check_returncode()
            print("a node copy during a key rotation leaves the reserve")


def no_free_block(program: str) -> None:
    """Another program takes every free block before each start."""
    with Cluster(program, [64]) as cluster:
        (node,) = cluster.nodes
        cluster.load(2 * MIB, 60)
        for number, ending in enumerate([signal.SIGTERM, signal.SIGKILL, signal.SIGTERM]):
            node.stop(ending)
            with (node.directory / "ballast").open("ab") as ballast:
                ballast.write(bytes(shutil.disk_usage(node.directory).free))
            node.start(cluster.commands[node], cluster)

            assert value(number)[1:-1] in (cluster.post("kv/batch-get", {"keys": [key(number)]}) or "")
            cluster.run("delete", key(number)).check_returncode()
        print("a node starts without a free block, and serves reads and deletes")


def large_volume(program: str, nodes: int) -> None:
    with Cluster(program, [0] * nodes) as cluster:
        with LOADING:
            assert cluster.load(10**9, 60) >= 10**9
            cluster.delete(keep_every=20)
        live = cluster.keys // 20 * VALUE_BYTES

        def is_within_bound(node: Node) -> bool:
            shards = len(list(node.directory.glob("data/lsm/engine-*"))) - 1
            return disk_use(node, "*.wal") <= 128 * MIB and disk_use(node) <= 2 * live + (128 + 100 * shards) * MIB

        took = wait("space is reclaimed", lambda: all(map(is_within_bound, cluster.nodes)), 600)
        cluster.verify(cluster.keys, keep_every=20)
        used = [disk_use(node) // MIB for node in cluster.nodes]
        print(f"{nodes} node(s) with {live // MIB} MiB left of 1 GB: {used} MiB on disk after {took:.0f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--full", action="store_true", help="run the full-size cases")
    parser.add_argument("program", type=os.path.abspath, help="a kvstore binary")
    arguments = parser.parse_args()
    if "IN_NAMESPACE" not in os.environ:
        unshare = ["unshare", "--map-root-user", "--mount", sys.executable, "-u", *sys.orig_argv[1:]]
        os.execvpe("unshare", unshare, {**os.environ, "IN_NAMESPACE": "1"})
    # Unwind on SIGTERM, so that the nodes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    for nodes in (1, 3):
        oversized_results(arguments.program, nodes)
    split_estimate(arguments.program, 96, 30_000)
    split_fills_volumes(arguments.program)
    copy_during_rotation(arguments.program)
    no_free_block(arguments.program)
    size = 400 if arguments.full else 32
    full_volume(arguments.program, [size])
    # One node fills up first, while it is a follower in most of its shards.
    full_volume(arguments.program, [2 * size] * 4 + [size])
    if arguments.full:
        full_volume(arguments.program, [size] * 3)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda nodes: large_volume(arguments.program, nodes), [1, 3, 5]))


if __name__ == "__main__":
    main()

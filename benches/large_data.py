"""Measures local nodes whose data is larger than their memory. See benches/README.md.

Each node runs in its own cgroup, whose memory limit includes the page cache. Needs Linux, and root or a delegated cgroup.
"""

import argparse
import base64
import http.client
import json
import math
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.system.harness import (
    INTERRUPTED,
    METRICS_PATH,
    NETWORK_ERRORS,
    READINESS_PATH,
    ROOT,
    SETUP_TIMEOUT,
    Failure,
    Node,
    child,
    require,
    run,
    serve_command,
    sleep,
    wait_ready,
    wait_until,
)
from tests.system.harness.cgroups import block_device, counters, create_node_cgroups

KB = 1 << 10
MB = 1 << 20
GB = 1 << 30
REPLICAS = 3
# Bounds the waits whose length depends on the data size.
LONG_TIMEOUT = 3600.0
# The polling interval of waits that are measured.
FINE_INTERVAL = 0.02
# The daily consistency check first runs five minutes after startup, and would distort whichever workload runs then.
SETTINGS = ("kvstore.check.interval=0s",)
# The sizes that decide when a node flushes and compacts. --scale divides them.
TABLE_SIZE = "kvstore.storage.sstable.max-size"
SCALED_SETTINGS = (
    TABLE_SIZE,
    "kvstore.storage.memtable.max-size",
    "kvstore.watch.history-size",
    "kvstore.raft.snapshot-log-size",
    "kvstore.raft.log-max-size",
)
# Tables and levels shrink only once the maximum table size is below the engine's target size.
TARGET_TABLE_BYTES = 64 * MB

KEY_BYTES = 16
RECORD_BYTES = 1024
VALUE_BYTES = RECORD_BYTES - KEY_BYTES
BATCH_RECORDS = 512
# A batch must stay much smaller than a memtable.
SCALED_BATCH_RECORDS = 128
LOAD_CONNECTIONS = 4
PROGRESS_RECORDS = GB // RECORD_BYTES
# Exists in a cluster's directory only while all nodes have all records.
LOADED_MARKER = "loaded"

HOT_KEYS = 16
HOT_RATE = 600
COLD_RATE = 1500
COLD_IN_FLIGHT = 12

Row = tuple[str, float]


# The cluster


def files_below(directory: Path) -> list[Path]:
    return [Path(parent, name) for parent, _, names in os.walk(directory) for name in names]


def disk_bytes(directory: Path) -> int:
    """Returns the allocated size of the files, and counts hard links once."""
    blocks = {}
    for path in files_below(directory):
        with suppress(FileNotFoundError):
            status = path.stat()
            blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


def evict_from_page_cache(directory: Path) -> None:
    """Drops cached pages, which stay charged to the cgroup of an earlier run and so would bypass the limit."""
    for path in files_below(directory):
        with path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def endpoint(node: Node) -> str:
    return f"--endpoint=http://127.0.0.1:{node.peer_port}"


def process_io(node: Node, counter: str) -> int:
    return counters(Path(f"/proc/{node.process.pid}/io"))[counter]


def cpu_seconds(process_or_thread: Path) -> float:
    fields = (process_or_thread / "stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")


def engine_cpu_seconds(process: Path) -> float:
    """Returns the CPU time of the threads that flush and compact."""
    seconds = 0.0
    for thread in (process / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith("lsm-"):
                seconds += cpu_seconds(thread)
    return seconds


def configured_size(options: argparse.Namespace, name: str) -> int:
    """Returns a setting's value before scaling. Nodes detect only memory limits below 2 GB."""
    settings = [f"kvstore.memory={min(options.memory, 2 * GB) // MB}MB", *options.set]
    config = run(options.kvstore, "config", *(f"--set={setting}" for setting in settings))
    return parse_size(re.findall(rf"^{re.escape(name)} +(\S+)", config, re.MULTILINE)[0])


def node_settings(options: argparse.Namespace) -> list[str]:
    settings = [*SETTINGS, *options.set]
    if options.shards > 1:
        settings += [f"kvstore.hash-ring.shards={options.shards}", "kvstore.hash-ring.split-at-start=true"]

    if options.scale > 1:
        sizes = {name: configured_size(options, name) for name in SCALED_SETTINGS}
        sizes[TABLE_SIZE] = min(sizes[TABLE_SIZE], TARGET_TABLE_BYTES)
        settings += [f"{name}={size // options.scale // KB}KB" for name, size in sizes.items()]
    return settings


def finish(process: subprocess.Popen[str], what: str) -> str:
    """Waits for a command whose output fits in a pipe, and returns that output."""
    wait_until(f"{what} exits", lambda: process.poll() is not None, LONG_TIMEOUT, FINE_INTERVAL)
    output, errors = process.communicate()
    require(process.returncode == 0, f"{what} failed: {errors.strip()}\n{output}".strip())
    return output


class Cluster:
    """The nodes in their cgroups. The nodes are killed and the cgroups removed when the stack closes."""

    def __init__(self, options: argparse.Namespace, home: Path, size: int, stack: ExitStack) -> None:
        self.options, self.home, self.stack = options, home, stack
        self.settings = node_settings(options)
        self.bytes_per_node = size // options.scale
        self.records = self.bytes_per_node * max(options.nodes, REPLICAS) // REPLICAS // RECORD_BYTES
        self.nodes = [Node(f"n{index}", home, home) for index in range(options.nodes)]
        self.cgroups = dict(zip(self.nodes, create_node_cgroups(options.nodes, options.memory, stack)))

    def start(self, node: Node) -> None:
        command = serve_command(self.options.kvstore, node, self.nodes, self.settings)
        node.start(self.cgroups[node].wrap(command), self.stack)

    @contextmanager
    def command(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        with child([self.options.kvstore, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            yield process

    def output(self, *arguments: str) -> str:
        with self.command(*arguments) as process:
            return finish(process, f"kvstore {arguments[0]}")

    def metrics(self, name: str) -> list[float]:
        return [node.metric(name) for node in self.nodes]

    def leader(self) -> Node:
        wait_until("the shard has a leader", lambda: any(self.metrics("kvstore_raft_is_leader")))
        return max(self.nodes, key=lambda node: node.metric("kvstore_raft_is_leader"))

    def follower(self) -> Node:
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader)

    def require_detected_limit(self) -> None:
        """Compares the nodes' block cache with the size that the limit implies."""
        expected = configured_size(self.options, "kvstore.storage.block-cache.max-size")
        for actual in self.metrics("kvstore_engine_cache_budget_bytes"):
            require(actual == expected, f"a node missed its memory limit: its cache has {actual:.0f} bytes, not {expected}")

    def require_no_oom_kill(self) -> None:
        killed = [node.name for node, group in self.cgroups.items() if group.oom_kills()]
        require(not killed, f"OOM-killed with a limit of {format_size(self.options.memory)}: {', '.join(killed)}")

    def require_all_keys(self, node: Node) -> None:
        """Counts the loaded keys in the node's own replica. The keys that YCSB E inserts lie after the range."""
        bounds = (f"--start={key(0)}", f"--end={key(self.records)}")
        count = int(self.output("count", endpoint(node), *bounds, "--consistency=stale", "--timeout=10m"))
        require(count == self.records, f"{node.name} has {count} of {self.records} keys")

    def applied_indexes(self, node: Node) -> dict[str, float]:
        """Returns the applied index of each of the node's replicas, by its metric labels."""
        text = node.request(METRICS_PATH)[1].decode()
        series = re.findall(r"^kvstore_raft_applied_index(\S*) (\S+)$", text, re.MULTILINE)
        require(series, f"{node.name} reports no applied index")
        return {labels: float(index) for labels, index in series}

    def settle(self) -> None:
        """Waits until all nodes have applied the log and have no flush or compaction left."""
        applied = [self.applied_indexes(node) for node in self.nodes]
        backlogs = ("sealed_memtables", "compacting_tables", "compaction_debt_bytes")

        def is_settled() -> bool:
            for node in self.nodes:
                for shard, index in self.applied_indexes(node).items():
                    if any(index < earlier.get(shard, 0) for earlier in applied):
                        return False
            return not any(any(self.metrics(f"kvstore_engine_{backlog}")) for backlog in backlogs)

        wait_until("compactions have finished", is_settled, LONG_TIMEOUT)


class PeakMonitor:
    """Samples the largest memory and disk use of any node."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.memory = self.anonymous = self.disk = 0

    def sample_until(self, done: threading.Event) -> None:
        while not done.wait(0.25):
            for node, group in self.cluster.cgroups.items():
                self.memory = max(self.memory, group.used_bytes())
                self.anonymous = max(self.anonymous, group.anonymous_bytes())
                self.disk = max(self.disk, disk_bytes(node.directory))

    @contextmanager
    def sampling(self) -> Iterator[None]:
        """Samples until the block ends. The peak of anonymous memory covers only this block."""
        self.anonymous = 0
        done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            sampler = pool.submit(self.sample_until, done)
            try:
                yield
            finally:
                done.set()
            sampler.result()


def timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


# Loading


def key(number: int) -> str:
    """Returns a key in the format of `kvstore bench`."""
    return f"bench{number:011}"


class Records:
    """Generates records that pass the checks of `kvstore bench`, with values that compress to about half."""

    def __init__(self, count: int, order: str, per_batch: int) -> None:
        self.count = count
        self.per_batch = per_batch
        self.noise = base64.b64encode(random.Random(0).randbytes(6 * MB)).decode()

        # A stride that is coprime to the count visits each key once. The golden ratio spreads every batch over all keys.
        self.stride = 1 if order == "sequential" else int(count * 0.6180339887)
        while math.gcd(self.stride, count) != 1:
            self.stride += 1

    def value(self, number: int) -> str:
        marker = f"{number:016x}"[::-1]
        length = (VALUE_BYTES - len(marker) - 2) // 2
        start = number * 7919 % (len(self.noise) - length)
        return f'"{marker}{self.noise[start : start + length] * 2}"'

    def batch(self, first: int) -> str:
        numbers = (index * self.stride % self.count for index in range(first, min(first + self.per_batch, self.count)))
        return "{" + ",".join(f'"{key(number)}":{self.value(number)}' for number in numbers) + "}"


class Loader:
    """Sends one batch at a time. Like a client library, it moves to the next node if a node is not serving."""

    def __init__(self, nodes: Sequence[Node], records_per_second: float) -> None:
        self.nodes = nodes
        self.records_per_second = records_per_second
        self.rejections = 0
        self.connection = self.connect()

    def connect(self) -> http.client.HTTPConnection:
        node = self.nodes[self.rejections % len(self.nodes)]
        return http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=SETUP_TIMEOUT)

    def try_send(self, batch: str) -> bool:
        self.connection.request("POST", "/api/v1/kv/batch?values=json&perShard=true", batch)
        response = self.connection.getresponse()
        body = response.read().decode()
        if response.status == 200:
            return True

        require("NOT_SERVING" in body, f"HTTP {response.status}: {body}")
        self.rejections += 1
        self.connection.close()
        self.connection = self.connect()
        return False

    def send_batches(self, records: Records, starts: Sequence[int], failed: threading.Event) -> list[float]:
        """Returns the time at which each batch was acknowledged."""
        acknowledged = []
        started = time.monotonic()
        try:
            for start in starts:
                if failed.is_set():
                    break
                sleep(max(started + start / self.records_per_second - time.monotonic(), 0))
                batch = records.batch(start)
                wait_until("a node accepts the batch", lambda: self.try_send(batch))
                acknowledged.append(time.monotonic())
                if start and start % PROGRESS_RECORDS == 0:
                    print(f"loaded {format_size(start * RECORD_BYTES)} at {time.strftime('%X')}", file=sys.stderr)
        except (Failure, *NETWORK_ERRORS) as error:
            failed.set()
            raise Failure(f"the load failed at record {start} of {records.count}: {error}") from error
        finally:
            self.connection.close()
        return acknowledged


def load_records(cluster: Cluster) -> Iterator[Row]:
    per_batch = BATCH_RECORDS if cluster.options.scale == 1 else SCALED_BATCH_RECORDS
    records, leader, failed = Records(cluster.records, cluster.options.order, per_batch), cluster.leader(), threading.Event()
    starts = range(0, cluster.records, per_batch)

    leader_first = sorted(cluster.nodes, key=lambda node: node is not leader)
    loaders = [Loader(leader_first, cluster.options.load_rate * MB / RECORD_BYTES) for _ in range(LOAD_CONNECTIONS)]

    times = [time.monotonic()]
    with ThreadPoolExecutor(LOAD_CONNECTIONS) as pool:
        shares = [starts[index::LOAD_CONNECTIONS] for index in range(LOAD_CONNECTIONS)]
        for acknowledged in pool.map(lambda loader, share: loader.send_batches(records, share, failed), loaders, shares):
            times += acknowledged
    times.sort()

    tenth = len(starts) // 10
    tenth_mb = tenth * per_batch * RECORD_BYTES / MB
    yield "load: time, s", times[-1] - times[0]
    yield "load: batches rejected by a degraded node", sum(loader.rejections for loader in loaders)
    yield "load: first tenth, MB/s", tenth_mb / (times[tenth] - times[0])
    yield "load: last tenth, MB/s", tenth_mb / (times[-1] - times[-1 - tenth])


def measure_load(cluster: Cluster) -> Iterator[Row]:
    """Loads empty nodes. Each row shows the worst node."""
    yield from load_records(cluster)
    yield "load: remaining compactions, s", timed(cluster.settle)

    processes = [Path(f"/proc/{node.process.pid}") for node in cluster.nodes]
    yield "load: CPU time, s", max(map(cpu_seconds, processes))
    yield "  of the flush and compaction threads, s", max(map(engine_cpu_seconds, processes))

    yield "load: delayed writes", max(cluster.metrics("kvstore_storage_delays_total"))
    yield "load: total delay, s", max(cluster.metrics("kvstore_storage_delayed_seconds_total"))
    yield "load: stopped writes", max(cluster.metrics("kvstore_storage_stops_total"))

    yield "write amplification", max(process_io(node, "write_bytes") for node in cluster.nodes) / cluster.bytes_per_node
    yield "  flush bytes per loaded byte", max(cluster.metrics("kvstore_storage_flushed_bytes_total")) / cluster.bytes_per_node
    yield "  compaction bytes per loaded byte", max(cluster.metrics("kvstore_storage_compacted_bytes_total")) / cluster.bytes_per_node

    flushed_mb = sum(cluster.metrics("kvstore_storage_flushed_bytes_total")) / MB
    flushes = sum(cluster.metrics("kvstore_storage_flushes_total"))
    yield "mean flush at full scale, MB", cluster.options.scale * flushed_mb / max(flushes, 1)

    yield "disk use, MB", max(disk_bytes(node.directory) for node in cluster.nodes) / MB
    yield "  of SSTables, MB", max(cluster.metrics("kvstore_engine_level_bytes")) / MB
    yield "pinned indexes and filters, MB", max(cluster.metrics("kvstore_engine_cache_pinned_bytes")) / MB
    yield "count all keys, s", timed(lambda: cluster.require_all_keys(cluster.leader()))

    (cluster.home / LOADED_MARKER).touch()


# Workloads


def bench_arguments(cluster: Cluster, keys: int, seconds: float, *extra: str) -> list[str]:
    return [
        "bench",
        *map(endpoint, cluster.nodes),
        f"--connections={len(cluster.nodes)}",
        "--no-preload",
        f"--keys={keys}",
        f"--key-size={KEY_BYTES}",
        f"--value-size={VALUE_BYTES}",
        f"--duration={math.ceil(seconds * 1000)}ms",
        "--warmup=0s",
        "--rounds=1",
        "--output=json",
        *extra,
    ]


def bench(cluster: Cluster, keys: int, *extra: str) -> Any:
    """Runs `kvstore bench`, which fails after any error or missing key, and returns its results."""
    return json.loads(cluster.output(*bench_arguments(cluster, keys, cluster.options.seconds, *extra)))["product"]


def latency_ms(result: Any, percentile: str) -> float:
    return float(result["latency_us"]["all"][percentile]) / 1000


def disk_reads(cluster: Cluster) -> tuple[int, int]:
    """Returns the number and the bytes of the disk reads of all nodes."""
    requests = sum(group.disk_reads() for group in cluster.cgroups.values())
    return requests, sum(process_io(node, "read_bytes") for node in cluster.nodes)


def disk_read_rows(cluster: Cluster, label: str, before: tuple[int, int], operations: int) -> Iterator[Row]:
    requests, size = (now - earlier for now, earlier in zip(disk_reads(cluster), before))
    if requests or not size:
        yield f"{label}: disk reads per operation", requests / operations
    yield f"{label}: KB read per operation", size / 1024 / operations


def measure_ycsb(cluster: Cluster) -> Iterator[Row]:
    for letter in "ABCE":
        workload = f"--workload=ycsb-{letter.lower()}"
        cluster.settle()
        bench(cluster, cluster.records, workload)  # Warms the caches.

        before = disk_reads(cluster)
        result = bench(cluster, cluster.records, workload)
        yield f"YCSB {letter}: operations/s", result["rate"]["median"]
        yield f"YCSB {letter}: p99, ms", latency_ms(result, "p99")
        yield from disk_read_rows(cluster, f"YCSB {letter}", before, result["operations"])


def hot_gets(cluster: Cluster, label: str) -> list[Row]:
    result = bench(cluster, HOT_KEYS, f"--rate={HOT_RATE}")
    return [(f"hot gets {label}: {percentile}, ms", latency_ms(result, percentile)) for percentile in ("p50", "p99")]


def hot_beside_cold_gets(cluster: Cluster, label: str, cold_pace: str) -> Iterator[Row]:
    def table_lookups() -> float:
        return sum(cluster.metrics("kvstore_storage_lookups_found_total"))

    before, lookups_before = disk_reads(cluster), table_lookups()
    arguments = bench_arguments(cluster, cluster.records, cluster.options.seconds + SETUP_TIMEOUT, cold_pace)
    with cluster.command(*arguments) as cold:
        wait_until("cold gets have started", lambda: cold.poll() is not None or table_lookups() > lookups_before)
        yield from hot_gets(cluster, f"beside cold gets{label}")

        # After SIGINT, the command reports its results so far.
        cold.send_signal(signal.SIGINT)
        result = json.loads(finish(cold, "kvstore bench"))["product"]

    yield f"cold gets{label}: operations/s", result["rate"]["median"]
    yield f"cold gets{label}: p99, ms", latency_ms(result, "p99")
    yield from disk_read_rows(cluster, f"cold gets{label}", before, result["operations"])


def limit_disk_reads(cluster: Cluster, stack: ExitStack) -> bool:
    """Throttles the nodes' disk reads until the stack closes. Returns False if the machine does not support that."""
    device = block_device(cluster.home)
    if not device or not all(group.io for group in cluster.cgroups.values()):
        return False

    try:
        for group in cluster.cgroups.values():
            group.limit_reads(device, cluster.options.slow_iops)
            stack.callback(group.limit_reads, device, None)
    except OSError:
        return False
    return True


def measure_isolation(cluster: Cluster) -> Iterator[Row]:
    """Measures whether gets that wait for the disk delay gets of cached keys."""
    # Without the flush, a small data set is still in the memtables.
    for node in cluster.nodes:
        cluster.output("flush", endpoint(node))
    cluster.settle()
    bench(cluster, HOT_KEYS, f"--rate={HOT_RATE}")  # Caches the hot keys.

    yield from hot_gets(cluster, "alone")
    yield from hot_beside_cold_gets(cluster, "", f"--rate={COLD_RATE}")

    with ExitStack() as stack:
        if limit_disk_reads(cluster, stack):
            yield from hot_beside_cold_gets(cluster, ", slow disk", f"--in-flight={COLD_IN_FLIGHT}")
        else:
            print("skipping the slow disk, because cgroups cannot throttle reads from this file system", file=sys.stderr)


# Restarts and replacement


def wait_serving(node: Node) -> None:
    """Waits until the node is ready and completes a linearizable read."""

    def is_serving() -> bool:
        node.require_running()
        return all(node.request(path)[0] == 200 for path in (READINESS_PATH, f"/api/v1/json/{key(0)}"))

    wait_until(f"{node.name} serves reads", is_serving, LONG_TIMEOUT, FINE_INTERVAL)


def measure_restarts(cluster: Cluster) -> Iterator[Row]:
    for how in (signal.SIGTERM, signal.SIGKILL):
        cluster.settle()
        bench(cluster, cluster.records, "--workload=put")  # Leaves a log to replay.
        node = cluster.follower()

        exit_seconds = timed(lambda: node.stop(how))
        if how == signal.SIGTERM:
            require(node.process.returncode == 0, f"{node.name} exited with status {node.process.returncode}")
            yield "exit after SIGTERM, s", exit_seconds

        cluster.start(node)
        yield f"restart after {how.name}, s", timed(lambda: wait_serving(node))


def wait_renewed(cluster: Cluster, node: Node, leader: Node) -> None:
    """Repeats `node renew`, which the cluster rejects until the old instance has been unreachable for 30 s."""

    def is_accepted() -> bool:
        with cluster.command("node", "renew", node.name, endpoint(leader)) as process:
            return process.wait(SETUP_TIMEOUT) == 0

    wait_until(f"the cluster accepts `kvstore node renew {node.name}`", is_accepted)


def wait_caught_up_voter(cluster: Cluster, node: Node, leader: Node) -> None:
    applied = leader.metric("kvstore_raft_applied_index")

    def is_voter() -> bool:
        (shard,) = json.loads(cluster.output("shard", "list", endpoint(leader), "--output=json"))["shards"]
        return node.name in shard["voters"] and not shard["change"]

    wait_serving(node)
    wait_until(f"{node.name} is a voter", is_voter, LONG_TIMEOUT)
    wait_until(f"{node.name} has caught up", lambda: node.metric("kvstore_raft_applied_index") >= applied)


def measure_replacement(cluster: Cluster) -> Iterator[Row]:
    cluster.settle()
    leader, node = cluster.leader(), cluster.follower()
    table_bytes = leader.metric("kvstore_engine_level_bytes")

    (cluster.home / LOADED_MARKER).unlink()
    node.stop(signal.SIGKILL)
    lost = time.monotonic()
    shutil.rmtree(node.directory / "data")
    cluster.start(node)
    wait_renewed(cluster, node, leader)
    yield "replace: fixed wait before renewal, s", time.monotonic() - lost

    seconds = timed(lambda: wait_caught_up_voter(cluster, node, leader))
    yield "replace: renewal to caught-up voter, s", seconds
    yield "replace: SSTables copied, MB/s", table_bytes / MB / seconds

    cluster.require_all_keys(node)
    (cluster.home / LOADED_MARKER).touch()


# Running and reporting

PARTS = {
    "load": measure_load,
    "ycsb": measure_ycsb,
    "isolation": measure_isolation,
    "restart": measure_restarts,
    "replace": measure_replacement,
}


def measure_parts(cluster: Cluster) -> Generator[Row]:
    evict_from_page_cache(cluster.home)
    for node in cluster.nodes:
        cluster.start(node)
    wait_ready(cluster.nodes)
    cluster.require_detected_limit()

    is_loaded = (cluster.home / LOADED_MARKER).exists()
    if is_loaded:
        print(f"reusing the data in {cluster.home}", file=sys.stderr)
    parts = set(cluster.options.parts) - {"load"} if is_loaded else {"load", *cluster.options.parts}

    monitor = PeakMonitor(cluster)
    for part in [part for part in PARTS if part in parts]:
        with monitor.sampling():
            yield from PARTS[part](cluster)
        yield f"{part}: peak anonymous memory, MB", monitor.anonymous / MB
    yield "peak memory with page cache, MB", monitor.memory / MB
    yield "peak disk use, MB", monitor.disk / MB

    for node in cluster.nodes:
        node.require_running()
        node.stop()


def data_directory(options: argparse.Namespace, parent: Path, size: int) -> Path:
    return parent / f"{format_size(size)}-{options.order}-{options.nodes}-nodes-{options.shards}-shards-scale-{options.scale}"


def measure_size(options: argparse.Namespace, home: Path, size: int) -> dict[str, float]:
    """Prints each row at once, so that a later failure does not lose it."""
    results = {}
    home.mkdir(exist_ok=True)

    with ExitStack() as stack:
        cluster = Cluster(options, home, size, stack)
        try:
            for label, value in stack.enter_context(closing(measure_parts(cluster))):
                results[label] = value
                print(f"{format_size(size)}: {label}: {format_number(value)}", file=sys.stderr)
        except Failure:
            if not INTERRUPTED.is_set():
                for node in cluster.nodes:
                    print(f"--- log of {node.name} ---\n{node.log_tail(3_000)}", file=sys.stderr)
            raise
        finally:
            cluster.require_no_oom_kill()
    return results


def required_disk_bytes(size: int) -> int:
    """Estimates the peak for one node: compressed SSTables with compaction outputs, plus the Raft log and level 0."""
    return size * 3 // 4 + min(3 * size + 256 * MB, 2 * GB)


def check_directories(options: argparse.Namespace, parent: Path) -> None:
    file_system = subprocess.check_output(["stat", "--file-system", "--format=%T", parent], text=True).strip()
    require(file_system != "tmpfs", f"{parent} is on tmpfs; choose a directory on a disk with --dir or --keep")

    needs = []
    for size in options.sizes:
        home = data_directory(options, parent, size)
        if not (home / LOADED_MARKER).exists():
            require(not home.exists(), f"{home} holds incomplete data from an earlier run; delete it")
            needs.append(options.nodes * required_disk_bytes(size // options.scale))

    # The nodes reject writes that would use their reserve of 512 MB.
    needed = GB + (sum(needs) if options.keep else max(needs))
    free = shutil.disk_usage(parent).free
    advice = "free some space, or choose another directory or smaller --sizes"
    require(free >= needed, f"the run needs {needed / GB:.1f} GB, but {parent} has {free / GB:.1f} GB free; {advice}")


def measure_sizes(options: argparse.Namespace, parent: Path) -> dict[int, dict[str, float]]:
    check_directories(options, parent)

    results = {}
    for size in options.sizes:
        home = data_directory(options, parent, size)
        results[size] = measure_size(options, home, size)
        if not options.keep:
            shutil.rmtree(home)
    return results


def format_number(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.2f}"


def format_size(size: int) -> str:
    return f"{size // GB}GB" if size % GB == 0 else f"{size // MB}MB"


def print_table(results: dict[int, dict[str, float]]) -> None:
    """Prints one column per size, and the ratio of the largest size to the smallest if there are several."""
    columns = [{"data, MB": size / MB, **rows} for size, rows in results.items()]
    labels = dict.fromkeys(label for column in sorted(columns, key=len, reverse=True) for label in column)
    has_ratio = len(columns) > 1

    table = [["", *map(format_size, results), *["ratio"] * has_ratio]]
    for label in labels:
        values = [column.get(label) for column in columns]
        small, large = values[0], values[-1]
        ratio = large / small if small and large is not None else None
        table.append([label, *map(format_number, values + [ratio] * has_ratio)])

    width = max(map(len, labels))
    for label, *cells in table:
        print(label.ljust(width) + "".join(cell.rjust(10) for cell in cells))


def parse_size(text: str) -> int:
    match = re.fullmatch(r"(\d+)([KMG])i?B", text)
    if not match:
        raise argparse.ArgumentTypeError(f"{text!r} is not a size such as 256MB or 10GB")
    return int(match[1]) * {"K": KB, "M": MB, "G": GB}[match[2]]


def parse_sizes(text: str) -> list[int]:
    return sorted(set(map(parse_size, text.split(","))))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--kvstore", type=os.path.abspath, default=str(ROOT / "target/dist/kvstore"), metavar="PATH", help="the binary to measure")
    add("--baseline", type=os.path.abspath, metavar="PATH", help="a binary to measure first, for comparison")
    add("--sizes", type=parse_sizes, default="1GB,10GB", help="sizes of the data on each node (default: %(default)s)")
    add("--nodes", type=int, default=REPLICAS, help="default: %(default)s")
    add("--shards", type=int, default=1, help="split the cluster into this many shards at the start (default: %(default)s)")
    add("--scale", type=int, default=1, help="divide the data, memtables, tables and logs by this number (default: %(default)s)")
    add("--memory", type=parse_size, default="1GB", help="limit of each node, including its page cache (default: %(default)s)")
    add("--parts", type=lambda text: text.split(","), default=",".join(PARTS), help="default: %(default)s; missing data is always loaded")
    add("--order", choices=("scattered", "sequential"), default="scattered", help="key order of the load (default: %(default)s)")
    add("--load-rate", type=float, default=math.inf, metavar="MB", help="load at most this many MB per second")
    add("--seconds", type=float, default=5.0, help="duration of each workload and of its warm-up (default: %(default)s)")
    add("--slow-iops", type=int, default=100, help="reads per second and node on the slow disk (default: %(default)s)")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for all nodes; may be repeated")
    location = parser.add_mutually_exclusive_group()
    location.add_argument("--dir", type=Path, help="where to create the temporary data directory")
    location.add_argument("--keep", type=Path, metavar="DIR", help="keep the data in this directory, and reuse the data that is there")
    options = parser.parse_args()

    checks = {
        f"--parts must be among {','.join(PARTS)}": set(options.parts) <= set(PARTS),
        "--sizes must be at least 8MB times --scale": options.sizes[0] >= 8 * MB * options.scale,
        "--nodes, --shards and --scale must be at least 1": min(options.nodes, options.shards, options.scale) >= 1,
        "--shards must give all nodes equally many replicas": options.nodes <= REPLICAS or options.shards * REPLICAS % options.nodes == 0,
        "restart and replace need three nodes and one shard; choose other --parts": (
            (options.nodes, options.shards) == (REPLICAS, 1) or not {"restart", "replace"} & set(options.parts)
        ),
        "--baseline loads its own data, so it excludes --keep": not (options.baseline and options.keep),
        "--memory must be at least 128MB": options.memory >= 128 * MB,
        "--seconds must be between 0.1 and 1800": 0.1 <= options.seconds <= 1800,
        "--load-rate must be above 0": options.load_rate > 0,
        "--slow-iops must be at least 10": options.slow_iops >= 10,
        f"{options.kvstore} is not executable; build it or pass --kvstore": shutil.which(options.kvstore),
    }
    for message, holds in checks.items():
        if not holds:
            parser.error(message)
    return options


def main() -> None:
    options = parse_options()
    for how in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(how, lambda *_: INTERRUPTED.set())

    try:
        with ExitStack() as stack:
            parent = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-", dir=options.dir)))
            parent.mkdir(parents=True, exist_ok=True)
            for binary in filter(None, (options.baseline, options.kvstore)):
                options.kvstore = binary
                print(f"\n{binary}")
                print_table(measure_sizes(options, parent))
    except (Failure, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"large-data: {error}")


if __name__ == "__main__":
    main()

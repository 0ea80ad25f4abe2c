"""Sends the costliest legal form of each write and of streams to nodes with 256 MiB, and then kills and restarts the nodes.

Each request must succeed, or be rejected with a limit, and no node may run out of memory. Needs an optimized
binary, Linux, and root or a delegated cgroup.
"""

import argparse
import asyncio
import base64
import http.client
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path
from typing import Any

from tests.system.clients import multiplex
from tests.system.harness import NETWORK_ERRORS, Failure, Node, free_port, require, run, serve_command, wait_ready, wait_until
from tests.system.harness.cgroups import create_node_cgroups

MIB = 1 << 20
LIMIT_MIB = 256
TIMEOUT = 240.0
SAMPLE_INTERVAL = 0.02
RETRYABLE = (0, 409, 429, 503, 504)
MEMORY_LIMIT = "bytes of memory for one write"
# A stream whose writes block for this long has reached the node's backpressure.
STALL_SECONDS = 3

# Incompressible, so that no block is smaller in memory than its documents.
LARGE_DOCUMENT = json.dumps({"text": base64.b64encode(random.Random(1).randbytes(780_000)).decode()})
TAGGED_DOCUMENT = json.dumps({"tags": list(range(60))}, separators=(",", ":"))

ETCD = ("kvstore.etcd.enabled=true",)
FORWARDED_READS = ("kvstore.raft.follower-reads=false",)
SHARDED = ("kvstore.hash-ring.split-at-start=true", "kvstore.hash-ring.shards=8", "kvstore.hash-ring.key-group-segments=1")


class Cluster:
    """Nodes in cgroups, whose peak memory is sampled."""

    def __init__(self, binary: str, size: int, settings: Sequence[str], has_all_features: bool, stack: ExitStack) -> None:
        self.binary = binary
        self.has_all_features = has_all_features
        self.settings = settings
        self.stack = stack
        # /tmp may be a tmpfs, whose files would count against the memory limit.
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-", dir="/var/tmp")))
        self.groups = create_node_cgroups(size, LIMIT_MIB * MIB, stack)
        self.nodes = [Node(f"n{index}", self.home, self.home) for index in range(size)]
        self.etcd_ports = [free_port() for _ in self.nodes]
        self.peak = 0
        (self.home / "data.key").write_bytes(os.urandom(32))

        stopped = threading.Event()
        sampler = threading.Thread(target=self.sample, args=[stopped])
        sampler.start()
        stack.callback(sampler.join)
        stack.callback(stopped.set)

    def sample(self, stopped: threading.Event) -> None:
        while not stopped.wait(SAMPLE_INTERVAL):
            self.peak = max(self.peak, *(group.anonymous_bytes() for group in self.groups))

    def start(self) -> None:
        for node, group, port in zip(self.nodes, self.groups, self.etcd_ports):
            settings = [*self.settings, "kvstore.limits.deadline-default=60s"]
            if self.settings == ETCD:
                settings.append(f"kvstore.etcd.port={port}")
            if self.has_all_features:
                settings.append(f"kvstore.storage.encryption.key-files={self.home}/data.key")
            node.start(group.wrap(serve_command(self.binary, node, self.nodes, settings)), self.stack)
        wait_ready(self.nodes)

    def cover_keys(self) -> None:
        """Gives every scenario's keys a quota and, except in etcd mode, a history."""
        self.cli("quota", "set", "--pattern=*/", "--max-bytes=100GB")
        if self.settings != ETCD:
            self.cli("history", "enable", "--prefix=g")

    def kill(self) -> None:
        for node in self.nodes:
            node.stop(signal.SIGKILL)

    def require_alive(self) -> None:
        for node, group in zip(self.nodes, self.groups):
            require(not group.oom_kills(), f"{node.name} was OOM-killed")
            node.require_running()

    def connect(self, path: str, index: int = 0) -> http.client.HTTPConnection:
        port = self.etcd_ports[index] if path.startswith("/v3/") else self.nodes[index].http_port
        return http.client.HTTPConnection(self.nodes[index].host, port, timeout=TIMEOUT)

    def post(self, path: str, body: object, index: int = 0) -> tuple[int, str]:
        """Sends a request once, and prints a response that is not final. The status is 0 after a network error."""
        with closing(self.connect(path, index)) as connection:
            try:
                connection.request("POST", path, json.dumps(body))
                response = connection.getresponse()
                status, text = response.status, response.read().decode()
            except NETWORK_ERRORS as error:
                status, text = 0, str(error)

        self.require_alive()
        if status in RETRYABLE:
            print(f"  {path} returned {status}: {text[:160]}", flush=True)
        return status, text

    def send(self, path: str, body: object, index: int = 0) -> tuple[int, str]:
        """Posts a request, and retries it until the response is final."""
        result = (0, "")

        def is_final() -> bool:
            nonlocal result
            result = self.post(path, body, index)
            return result[0] not in RETRYABLE

        wait_until(f"{path} gets a final response", is_final, TIMEOUT, interval=1)
        return result

    def accept(self, path: str, body: object, index: int = 0) -> Any:
        status, text = self.send(path, body, index)
        require(status == 200, f"{path} returned {status}: {text[:400]}")
        return json.loads(text)

    def reject(self, path: str, body: object) -> None:
        """Checks that every node rejects a request with the memory limit."""
        for index in range(len(self.nodes)):
            status, text = self.send(path, body, index)
            require(MEMORY_LIMIT in text, f"{path} returned {status} instead of the memory limit: {text[:400]}")

    def cli(self, *arguments: str) -> None:
        run(self.binary, *arguments, f"--endpoint=http://127.0.0.1:{self.nodes[0].peer_port}", "--timeout=60s")

    def fill(self, names: Sequence[str], document: str, query: str = "") -> None:
        """Stores the documents in the largest legal batches."""
        count = min(10_000, 8_350_000 // (len(names[0]) + len(document)))
        for start in range(0, len(names), count):
            self.accept(f"/api/v1/kv/batch{query}", dict.fromkeys(names[start : start + count], document))

    def has_keys(self, expected: int) -> bool:
        """True if every node counts this many keys, which makes each node apply all committed entries."""

        def count(index: int) -> int:
            page = self.accept("/api/v1/count", {}, index)
            total = int(page.get("count", 0))
            while token := page.get("nextPageToken"):
                page = self.accept("/api/v1/count", {"pageToken": token}, index)
                total += int(page.get("count", 0))
            return total

        return all(count(index) == expected for index in range(len(self.nodes)))

    def follower(self) -> Node:
        """Returns a node that does not lead the first shard, or the only node."""
        if len(self.nodes) == 1:
            return self.nodes[0]
        ring = self.nodes[0].query("/api/v1/ring")
        leader = ring["nodes"][ring["placements"][0].get("leader", 0)]["id"]
        return next(node for node in self.nodes if node.name != leader)

    def index_tags(self) -> None:
        self.cli("index", "create", "tags", "--prefix=g", "--fields=each(tags)")


def keys(count: int, length: int = 12, group: int = 0) -> list[str]:
    return [f"g{group}/{number:06}".ljust(length, "k") for number in range(count)]


def largest_indexed_batch(cluster: Cluster) -> int:
    """Returns how many tagged documents fit the limit of bytes written to one shard, in which key history counts too."""
    return 8_100 if cluster.has_all_features else 8_500


def patches(names: Sequence[str]) -> list[object]:
    return [{"patch": {"key": key, "merge": '{"n":1}'}} for key in names]


def across_shards(operations: Sequence[object]) -> dict[str, object]:
    """Returns a transaction whose `operations` are prepared, because another key makes the first shard the primary."""
    suffix = threading.get_ident()
    return {"operations": [*({"delete": {"key": f"other{group}/{suffix}"}} for group in range(40)), *operations]}


def etcd_range(start: str, end: str) -> dict[str, object]:
    return {"key": base64.b64encode(start.encode()).decode(), "range_end": base64.b64encode(end.encode()).decode()}


def concurrently(count: int, work: Callable[[int], object]) -> None:
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(work, range(count)))


def delete_while_watched(cluster: Cluster, span: dict[str, object]) -> None:
    """Deletes a range under a watch with and one without previous values, and then trims the change."""
    with ExitStack() as stack:
        streams = []
        for has_previous in (False, True):
            connection = stack.enter_context(closing(cluster.connect("/v3/watch")))
            connection.request("POST", "/v3/watch", json.dumps({"create_request": {**span, "prev_kv": has_previous}}))
            streams.append(connection.getresponse())
            require(b"created" in streams[-1].readline(), "the watch was not created")

        cluster.accept("/v3/kv/deleterange", span)
        for stream in streams:
            line = stream.readline()
            cluster.require_alive()
            require(b"DELETE" in line or b"compact_revision" in line, f"the watch returned {line[:400]!r}")

    cluster.fill(["later"], "1")
    revision = cluster.accept("/v3/kv/deleterange", etcd_range("l", "m"))["header"]["revision"]
    cluster.accept("/v3/kv/compaction", {"revision": revision})


# Each scenario returns the number of keys that it leaves.


def indexed_batch(cluster: Cluster) -> int:
    count = largest_indexed_batch(cluster)
    cluster.index_tags()
    cluster.fill(keys(count, 200), TAGGED_DOCUMENT)
    return count


def indexed_batches_at_once(cluster: Cluster) -> int:
    count = largest_indexed_batch(cluster)
    cluster.index_tags()
    concurrently(6, lambda group: cluster.fill(keys(count, 200, group), TAGGED_DOCUMENT))
    return 6 * count


def backfill_split_restore_and_delete(cluster: Cluster) -> int:
    cluster.fill(keys(8_500, 200), TAGGED_DOCUMENT)
    cluster.index_tags()
    cluster.cli("backup", "create", str(cluster.home / "backups"))
    if len(cluster.nodes) > 1:
        cluster.cli("cluster", "split", "--shards=4", "--yes")
    cluster.accept("/api/v1/delete-range", {"all": True})
    cluster.cli("backup", "restore", str(cluster.home / "backups"))
    return 8_500


def large_transactions(cluster: Cluster) -> int:
    names = keys(160)
    cluster.fill(names, LARGE_DOCUMENT)
    # A change of 24 MiB is the largest that the change log stores, and 32 MiB exhaust the work budget.
    for count in (24, 24, 32):
        cluster.accept("/api/v1/txn", {"operations": patches(names[:count])})
    cluster.accept("/api/v1/txn", {"operations": [{"touch": {"key": key, "ttl": 3_600}} for key in names[:32]]})
    concurrently(32, lambda _: cluster.accept("/api/v1/txn", {"operations": [{"get": {"key": key}} for key in names[:4]]}))
    cluster.accept("/api/v1/txn", {"operations": [{"delete": {"key": key}} for key in names[1:]]})
    return 1


def cross_shard_transactions(cluster: Cluster) -> int:
    names = keys(126)
    cluster.fill(names, LARGE_DOCUMENT, "?ttl=3600")

    # The prepare step rewrites every document to suspend its TTL, which can outlast its timeout on a slow machine.
    checks = {**across_shards([]), "conditions": [{"key": key, "exists": True} for key in names]}
    status, text = cluster.post("/api/v1/txn", checks)
    require(status == 200 or "not applied" in text, f"the conditions returned {status}: {text[:400]}")

    cluster.reject("/api/v1/txn", across_shards(patches(names[:32])))
    concurrently(2, lambda part: cluster.accept("/api/v1/txn", across_shards(patches(names[part::2][:23]))))
    return 126


def expiry_of_keys_and_leases(cluster: Cluster) -> int:
    # Key history stores further copies of each key, so fewer keys fit the memory limit of one write.
    count = 1_400 if cluster.has_all_features else 2_000
    cluster.fill(keys(count, 4_096, group=9), "1", "?ttl=5")
    leases = [cluster.accept("/api/v1/leases", {"ttl": ttl})["id"] for ttl in (20, 600, 600, 600, 600)]
    for group, lease in enumerate(leases):
        puts = [{"put": {"key": key, "value": "1", "lease": lease}} for key in keys(count, 4_096, group)]
        cluster.accept("/api/v1/txn", {"operations": puts})
    concurrently(4, lambda number: cluster.cli("lease", "revoke", leases[number + 1]))
    return 0


def backlogs(cluster: Cluster) -> int:
    """Leaves more than the memory limit in a feed and in a queue, and then reads from both."""
    names, rounds, jobs = keys(8), 50, 300_000
    cluster.cli("feed", "create", "f", "--prefix=g")
    for _ in range(rounds):
        cluster.fill(names, LARGE_DOCUMENT)
    enqueues = [{"enqueue": {"queue": "q", "value": json.dumps("x" * 1_000)}}] * 2_000
    for number in range(jobs // len(enqueues)):
        cluster.accept("/api/v1/txn", {"operations": enqueues, "requestId": f"jobs-{number}"})

    consumer = {"name": "f", "lease": cluster.accept("/api/v1/leases", {"ttl": 600})["id"]}
    left = rounds * len(names)
    while left > 0:
        batch = cluster.accept("/api/v1/feeds/read", consumer)
        require(batch["token"] and not batch["reset"], f"the feed lacks {left} changes")
        cluster.accept("/api/v1/feeds/acknowledge", consumer | {"token": batch["token"]})
        left -= len(batch["changes"])
    cluster.cli("feed", "delete", "f", "--yes")

    claimed = cluster.accept("/api/v1/queues/claim", {"queue": "q", "limit": 100})["jobs"]
    require(len(claimed) == 100, f"a claim returned {len(claimed)} jobs")
    return len(names) + jobs


def etcd_large_values(cluster: Cluster) -> int:
    names = keys(146)
    cluster.fill(names, LARGE_DOCUMENT)
    cluster.accept("/v3/kv/deleterange", {**etcd_range("g", names[20]), "prev_kv": True})
    delete_while_watched(cluster, etcd_range("g", "h"))
    return 0


def delete_many_keys(cluster: Cluster, names: Sequence[str], fitting: int) -> int:
    if cluster.has_all_features:
        # A quota keeps a second copy of each key in memory.
        fitting //= 2

    cluster.fill(names, "1")
    cluster.reject("/v3/kv/deleterange", etcd_range("g", "h"))
    delete_while_watched(cluster, etcd_range("g", names[fitting]))
    return len(names) - fitting


async def idle_streams(cluster: Cluster, channels: Sequence[Any]) -> int:
    streams = [multiplex.Stream(channel) for channel in channels for _ in range(1_000)]
    accepted = [stream for stream in streams if await stream.is_accepted()]
    statuses = {await stream.status() for stream in set(streams) - set(accepted)}
    require(statuses <= {("RESOURCE_EXHAUSTED", "OVERLOADED")}, f"streams were rejected with {statuses}")
    print(f"  the node accepted {len(accepted)} of {len(streams)} streams", flush=True)

    require(accepted and await accepted[0].send(multiplex.puts(keys(1))), "no stream is open")
    require([it for it in await accepted[0].receive() if it.response], "a put failed beside the idle streams")
    return 1


async def unread_responses(cluster: Cluster, channels: Sequence[Any]) -> int:
    # The node declines larger values on an unordered stream.
    names = keys(256)
    cluster.fill(names, json.dumps("x" * 32_000))
    gets = multiplex.gets(names)

    async def send_until_stalled(stream: multiplex.Stream) -> None:
        while True:
            sending = asyncio.create_task(stream.send(gets))
            await asyncio.wait([sending], timeout=STALL_SECONDS)
            if not sending.done() or not sending.result():
                return

    streams = [multiplex.Stream(channel, headers) for channel in channels for headers in ((), multiplex.ORDERED) * 4]
    await asyncio.gather(*map(send_until_stalled, streams))
    wait_ready(cluster.nodes)
    return len(names)


async def huge_messages(cluster: Cluster, channels: Sequence[Any]) -> int:
    # An empty element takes two bytes on the wire, and 24 to over 100 bytes once it is decoded.
    empty_elements = b"\x0a\x00" * (8 * MIB - 100)

    async def require_rejection(stream: multiplex.Stream, message: bytes) -> str:
        await stream.send(message)
        await stream.call.done_writing()
        results = await stream.receive()
        require(all(it.declined or it.status.code for it in results), "the node ran a call of a huge message")
        require(not await stream.receive(), "the node returned results for the empty calls")
        code, reason = await stream.status()
        require(results or reason, f"a huge message ended its stream with {code} and no reason")
        return code

    messages = [empty_elements, *(multiplex.message(method, [empty_elements]) for method in ("BatchGet", "BatchPut"))]
    for rpc, headers in (("Multiplex", ()), ("Multiplex", multiplex.ORDERED), ("Pipeline", ())):
        for message in messages:
            await asyncio.gather(*(require_rejection(multiplex.Stream(it, headers, rpc), message) for it in channels))
            cluster.require_alive()
        code = await require_rejection(multiplex.Stream(channels[0], headers, rpc), empty_elements)
        require(code == "INVALID_ARGUMENT", f"a lone message of empty calls returned {code}")
    return 0


async def large_gets(cluster: Cluster, channels: Sequence[Any]) -> int:
    names = keys(32)
    cluster.fill(names, LARGE_DOCUMENT)
    follower, served = cluster.follower(), 0

    async def read_all(stream: multiplex.Stream, count: int) -> None:
        nonlocal served
        await stream.send(multiplex.gets((names * 8)[:count]))
        await stream.call.done_writing()
        while results := await stream.receive():
            count -= len(results)
            served += sum(it.declined or len(it.response) > len(LARGE_DOCUMENT) for it in results)
        code, reason = await stream.status()
        require(count == 0 or reason == "OVERLOADED", f"{count} gets have no result, and the stream ended with {code}")

    kinds = (("Multiplex", (), 256), ("Pipeline", (), 256), ("Multiplex", multiplex.ORDERED, 32))
    reads = asyncio.gather(*(read_all(multiplex.Stream(it, headers, rpc), count) for it in channels for rpc, headers, count in kinds))
    # A starved follower lags and fetches values from the leader, whose responses then arrive together.
    while not (await asyncio.wait([reads], timeout=0.1))[0]:
        with follower.frozen():
            await asyncio.sleep(0.2)

    cluster.require_alive()
    reads.result()
    require(served, "every get failed")
    return len(names)


def with_channels(scenario: Callable[[Cluster, Sequence[Any]], Awaitable[int]]) -> Callable[[Cluster], int]:
    """Gives a scenario eight connections to a follower."""

    async def connect_and_run(cluster: Cluster) -> int:
        port = cluster.follower().peer_port
        async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT):
            return await scenario(cluster, [await stack.enter_async_context(multiplex.connect(port)) for _ in range(8)])

    return lambda cluster: asyncio.run(connect_and_run(cluster))


SCENARIOS: dict[str, tuple[Sequence[str], Callable[[Cluster], int]]] = {
    "index": ((), indexed_batch),
    "shards": (SHARDED, indexed_batches_at_once),
    "copies": ((), backfill_split_restore_and_delete),
    "transactions": ((), large_transactions),
    "cross-shard": (SHARDED, cross_shard_transactions),
    "expiry": ((), expiry_of_keys_and_leases),
    "backlogs": ((), backlogs),
    "etcd-values": (ETCD, etcd_large_values),
    "etcd-keys": (ETCD, lambda cluster: delete_many_keys(cluster, keys(230_000), 170_000)),
    "etcd-long-keys": (ETCD, lambda cluster: delete_many_keys(cluster, keys(6_050, 4_096), 5_500)),
    "stream-idle": ((), with_channels(idle_streams)),
    "stream-unread": ((), with_channels(unread_responses)),
    "stream-huge-messages": ((), with_channels(huge_messages)),
    "stream-large-gets": ((), with_channels(large_gets)),
    "stream-forwarded-gets": (FORWARDED_READS, with_channels(large_gets)),
}


def check(name: str, binary: str, size: int, has_all_features: bool) -> None:
    settings, scenario = SCENARIOS[name]
    started = time.monotonic()
    with ExitStack() as stack:
        cluster = Cluster(binary, size, settings, has_all_features, stack)
        cluster.start()
        if has_all_features:
            cluster.cover_keys()

        expected = scenario(cluster)
        wait_until(f"all nodes have {expected} keys", lambda: cluster.has_keys(expected), TIMEOUT, interval=1)

        cluster.kill()
        cluster.start()
        require(cluster.has_keys(expected), "the restart has changed the number of keys")
        cluster.cli("compact")
        cluster.require_alive()
        print(f"{name}: a peak of {cluster.peak // MIB} MiB of anonymous memory, {time.monotonic() - started:.0f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvstore", type=os.path.abspath, help="the binary to check")
    parser.add_argument("--nodes", type=int, default=3, help="the number of nodes (default: 3)")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=SCENARIOS, help="the scenarios to run")
    parser.add_argument("--all-features", action="store_true", help="also enable encryption at rest, key history and quotas")
    options = parser.parse_args()

    failed = []
    for name in options.only:
        try:
            check(name, options.kvstore, options.nodes, options.all_features)
        except (Failure, subprocess.TimeoutExpired, *NETWORK_ERRORS) as error:
            print(f"{name}: {str(error) or repr(error)}", flush=True)
            failed.append(name)
    if failed:
        sys.exit(f"costly-requests: failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()

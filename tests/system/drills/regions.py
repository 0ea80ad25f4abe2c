"""The drill of docs/regions.md: five nodes in three regions, with real delays and the five clients.

It cuts off each region in turn, without closing a connection, while clients with default settings run in the other two.
It then measures a switchover, the stall that backups cause, and the write gap after a leader freezes on a local network.
Finally, it follows the runbook for two regions.
The exit code is 1 if a client fails, a write is lost or a target is missed.

A client's program takes the lock `lock/NAME` and watches `NAME/`. For each input line `put|get|txn KEY`, it makes one call,
and prints the number of keys that the watch has delivered. A transaction puts the key and adds 1 to `count/NAME`, under the
lock's guard. Any error ends the program.

Needs Linux, root, iproute2, and what each client's `test` has built. The drill changes only the networks that it creates.
"""

import argparse
import itertools
import json
import os
import secrets
import select
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.system.harness import ROOT, Failure, Node, child, cluster, require, run, serve_command, sleep, wait_ready, wait_until
from tests.system.harness.link_faults import cut, delayed
from tests.system.harness.network import Network
from tests.system.harness.report import Measurement, at_most, format_table
from tests.system.harness.tasks import background

CLIENTS = ROOT / "clients"
ZONES = ["east", "east", "west", "west", "north"]
ROUND_TRIPS = {("east", "west"): 0.03, ("west", "north"): 0.06, ("east", "north"): 0.08}
LONG_ROUND_TRIP = 0.15
SHARDS = 6
CLUSTER_SECRET = secrets.token_hex()
# Long enough for a watch to leave a silent node, and for a lock's TTL to pass.
CUT_SECONDS = 15
# After a cut, the nodes need this long to reconnect and judge their links.
RECONNECT_SECONDS = 8
BASELINE_SECONDS = 8
PAUSE_SECONDS = 0.05
# Includes the start of a program.
CALL_SECONDS_MAX = 60
DOCUMENTS = 300_000
DOCUMENT_BYTES = 1_000


def client_programs(home: Path) -> dict[str, list[str]]:
    run("go", "build", "-C", CLIENTS / "go", "-o", home / "go-drill", "./internal/drill")
    python = [str(CLIENTS / "python/.venv/test/bin/python"), str(CLIENTS / "python/tests/drill.py"), "NAME"]
    return {
        "go": [str(home / "go-drill"), "NAME"],
        "java": [str(CLIENTS / "java/run-class"), "DrillWorker", "NAME"],
        "python": python,
        "asyncio": [*python, "asyncio"],
        "rust": [str(CLIENTS.parent / "target/rust-client/drill"), "NAME"],
        "typescript": ["node", str(CLIENTS / "typescript/dist/tests/drill.js"), "NAME"],
    }


class Regions:
    """The cluster, which runs until the stack closes."""

    def __init__(self, kvstore: str, home: Path, logs: Path, stack: ExitStack) -> None:
        self.kvstore = kvstore
        self.network = Network("cubic", stack)
        self.nodes = [self.network.add_node(home, logs) for _ in ZONES]
        for node, zone in zip(self.nodes, ZONES):
            settings = [
                f"server.address={node.host}",
                f"kvstore.node.host={node.host}",
                f"kvstore.node.zone={zone}",
                f"kvstore.cluster.secret={CLUSTER_SECRET}",
                "kvstore.cluster.insecure=true",
                f"kvstore.hash-ring.shards={SHARDS}",
                "kvstore.hash-ring.split-at-start=true",
                f"kvstore.backup.url={home / 'backups'}",
            ]
            node.start(self.network.namespaces[node].prefix + serve_command(kvstore, node, self.nodes, settings), stack)

        self.endpoints = ",".join(f"http://{node.host}:{node.peer_port}" for node in self.nodes)
        wait_ready(self.nodes)

    def inside(self, region: str) -> list[Node]:
        return [node for node, zone in zip(self.nodes, ZONES) if zone == region]

    def links(self, first: str, second: str) -> list[tuple[Node, Node]]:
        return list(itertools.product(self.inside(first), self.inside(second)))

    def command(self, line: str, at: Node | None = None) -> str:
        node = at or self.nodes[0]
        return run(self.kvstore, *line.split(), f"--endpoint=http://{node.host}:{node.peer_port}")

    def await_leaders_in(self, region: str) -> None:
        def have_moved() -> bool:
            ring = self.inside(region)[0].query("/api/v1/ring")
            names = {node.name for node in self.inside(region)}
            shards = [shard for shard in ring.get("placements", []) if len(shard["replicas"]) == len(ZONES)]
            return sum("leader" in shard and ring["nodes"][shard["leader"]]["id"] in names for shard in shards) == SHARDS

        # The links of a region that has returned may count as flapping, and then move the leaders again.
        wait_until("no link is flapping", lambda: all("flapping" not in self.command("node links", node) for node in self.nodes), timeout=300)
        wait_until(f"all leaders are in {region}", have_moved, timeout=300)


class Application:
    """A client's program, on the network of a region's first node."""

    def __init__(self, name: str, program: list[str], regions: Regions, region: str, stack: ExitStack) -> None:
        self.name = name
        self.region = region
        self.keys: list[str] = []
        self.watched = 0
        # The method, start and duration of each call.
        self.calls: list[tuple[str, float, float]] = []

        environment = ["env", f"KVSTORE_ENDPOINTS={regions.endpoints}", f"PYTHONPATH={CLIENTS / 'python/src'}"]
        arguments = [name if word == "NAME" else word for word in program]
        command = [*regions.network.namespaces[regions.inside(region)[0]].prefix, *environment, *arguments]
        self.process = stack.enter_context(child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))

    def call(self, method: str, key: str) -> None:
        start = time.monotonic()
        print(method, key, file=self.process.stdin, flush=True)
        assert self.process.stdout
        require(select.select([self.process.stdout], [], [], CALL_SECONDS_MAX)[0], f"{self.name} does not respond")

        line = self.process.stdout.readline()
        require(line, f"{self.name} failed; see its error above")
        self.watched = int(line)
        self.calls.append((method, start, time.monotonic() - start))

    def write_and_read(self) -> None:
        for method in ("put", "txn"):
            key = f"{self.name}/{len(self.keys)}"
            self.call(method, key)
            self.keys.append(key)
            sleep(PAUSE_SECONDS)
        self.call("get", self.keys[-1])

    def work(self, stop: threading.Event) -> None:
        while not stop.wait(PAUSE_SECONDS):
            self.write_and_read()

    def has_watched_all(self) -> bool:
        self.call("get", self.keys[0])
        return self.watched == len(self.keys)

    def count_wrong_writes(self, regions: Regions) -> int:
        """Returns how many acknowledged writes are missing, or were applied twice."""
        stored = {json.loads(line)["key"] for line in regions.command(f"scan --prefix {self.name}/").splitlines()}
        transactions = int(regions.command(f"get count/{self.name}"))
        return len(set(self.keys) - stored) + abs(transactions - len(self.keys) // 2)


def lose_region(regions: Regions, lost: str, programs: dict[str, list[str]]) -> Iterator[Measurement]:
    survivors = [region for region in dict.fromkeys(ZONES) if region != lost]
    regions.await_leaders_in("east")

    with ExitStack() as processes:
        applications = []
        # One at a time, because starting them together would saturate a small machine.
        for region, (language, program) in itertools.product(survivors, programs.items()):
            applications.append(Application(f"{lost}-lost-{language}-in-{region}", program, regions, region, processes))
            applications[-1].write_and_read()

        with ExitStack() as load:
            for application in applications:
                load.enter_context(background(application.work))
            sleep(BASELINE_SECONDS)

            cut_at = time.monotonic()
            with cut(regions.network, [link for region in survivors for link in regions.links(lost, region)]):
                sleep(CUT_SECONDS)
                load.close()
                for application in applications:
                    wait_until(f"the watch of {application.name} is complete", application.has_watched_all, timeout=30)

        wait_ready(regions.nodes)
        sleep(RECONNECT_SECONDS)
        yield at_most(f"{lost} lost: writes lost or repeated", sum(it.count_wrong_writes(regions) for it in applications), 0, decimals=0)

    calls = [(it, *call) for it in applications for call in it.calls]
    for kind, methods in {"put or get": ("put", "get"), "transaction": ("txn",)}.items():
        longest = max(seconds for _, method, start, seconds in calls if method in methods and start + seconds > cut_at)
        yield at_most(f"{lost} lost: longest {kind}, s", longest, 2, decimals=2)

    if lost == "west":
        window = cut_at - BASELINE_SECONDS / 2
        puts = [seconds for it, method, start, seconds in calls if (it.region, method) == ("east", "put") and window < start < cut_at - 1]
        yield at_most("median put in east, in round trips to a quorum", statistics.median(puts) / ROUND_TRIPS["east", "west"], 1.3, decimals=2)


@contextmanager
def writers(node: Node, count: int) -> Iterator[list[tuple[float, float]]]:
    """Sends concurrent puts with request ids to a node. Yields the start and the end of each."""
    times: list[tuple[float, float]] = []

    def write(stop: threading.Event) -> None:
        while not stop.wait(0.01):
            start = time.monotonic()
            key = uuid.uuid4().hex
            status, response = node.request("/api/v1/txn", {"operations": [{"put": {"key": key, "value": "1"}}], "requestId": key})
            require(status == 200, f"a put failed with status {status}: {response!r}")
            times.append((start, time.monotonic()))

    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(background(write))
        yield times


def slowest_put_during(node: Node, action: Callable[[], object]) -> float:
    with writers(node, 8) as times:
        action()
    return max(end - start for start, end in times)


def switch_over(regions: Regions) -> Iterator[Measurement]:
    def switch() -> None:
        regions.command("cluster settings --leader-zones west,east")
        regions.await_leaders_in("west")

    regions.await_leaders_in("east")
    start = time.monotonic()
    slowest = slowest_put_during(regions.nodes[0], switch)
    yield Measurement("switchover: duration, s", f"{time.monotonic() - start:.1f}")
    yield Measurement("switchover: slowest put, s", f"{slowest:.2f}")


def back_up_over_long_links(regions: Regions) -> Iterator[Measurement]:
    """Compares the slowest put in the leaders' region during restore points, backups and snapshot reads with the usual one."""
    leader = regions.inside("west")[0]

    def take_cuts() -> None:
        regions.command("backup schedule --continuous 1h --point-every 1s", leader)
        for node in regions.inside("west") * 2:
            regions.command("range --limit 1 --consistency snapshot", node)
            regions.command("backup create", node)

    regions.command("backup schedule --continuous 0 --yes", leader)
    with writers(leader, 8) as times:
        sleep(5)
    stall = slowest_put_during(leader, take_cuts) - statistics.median(end - start for start, end in times)
    yield at_most("backups at 150 ms: stall, in round trips", stall / LONG_ROUND_TRIP, 1.3, decimals=2)


def freeze_leader(kvstore: str, election_timeout: str, gap_max: float) -> Measurement:
    with cluster(kvstore, 3, [f"kvstore.raft.election-timeout={election_timeout}"]) as nodes:
        # A new cluster moves its leader to the preferred node after five seconds.
        with writers(nodes[0], 1):
            sleep(BASELINE_SECONDS)
        ring = nodes[0].query("/api/v1/ring")
        leader = next(node for node in nodes if node.name == ring["nodes"][ring["placements"][0]["leader"]]["id"])

        with writers(next(node for node in nodes if node is not leader), 16) as times:
            sleep(1)
            with leader.frozen():
                sleep(3)

    ends = sorted(end for _, end in times)
    gap = max(later - earlier for earlier, later in itertools.pairwise(ends))
    return at_most(f"frozen leader, timeout {election_timeout}: write gap, s", gap, gap_max, decimals=2)


def frozen_leader(options: argparse.Namespace) -> Iterator[Measurement]:
    with ThreadPoolExecutor() as pool:
        yield from pool.map(freeze_leader, [options.kvstore] * 2, ["1s", "400ms"], [1.3, 0.6])


def two_regions(options: argparse.Namespace) -> Iterator[Measurement]:
    """Restores a destroyed cluster into an empty one, and then moves that cluster to new nodes."""

    def command(node: Node, line: str) -> str:
        return run(options.kvstore, *line.split(), f"--endpoint=http://{node.host}:{node.peer_port}")

    with tempfile.TemporaryDirectory(prefix="kvstore-regions-", dir=options.dir) as directory, ExitStack() as stack:
        home = Path(directory)
        settings = [f"kvstore.backup.url={home / 'backups'}"]
        with (home / "documents").open("w") as documents:
            for number in range(DOCUMENTS):
                print(json.dumps({"key": f"k{number}", "value": os.urandom(DOCUMENT_BYTES // 2).hex()}), file=documents)

        with cluster(options.kvstore, 3, settings) as (primary, *_):
            command(primary, f"batch {home / 'documents'}")
            command(primary, "backup schedule --every 6h --keep-daily 7 --continuous 7d --now")

        recovery = stack.enter_context(cluster(options.kvstore, 3, settings))
        start = time.monotonic()
        command(recovery[0], f"backup restore {home / 'backups'} --newest --with users,schedule --count-age")
        yield Measurement("restore into three nodes, MB/s", f"{DOCUMENTS * DOCUMENT_BYTES / 1e6 / (time.monotonic() - start):.0f}")

        for old in recovery:
            new = Node(f"new-{old.name}", home, options.logs or home)
            command(old, f"node replace {old.name} {new.name}")
            new.start([*serve_command(options.kvstore, new, [new], settings), f"--join={old.host}:{old.peer_port}"], stack)
            wait_ready([new])
            wait_until(f"{old.name} has left", lambda: old.name not in command(new, "node list").split(), timeout=120)  # noqa: B023

        stored = command(new, "scan --keys-only").splitlines()
        yield at_most("the way back: keys lost", DOCUMENTS - len(stored), 0, decimals=0)


def three_regions(options: argparse.Namespace) -> Iterator[Measurement]:
    with tempfile.TemporaryDirectory(prefix="kvstore-regions-", dir=options.dir) as home, ExitStack() as stack:
        programs = client_programs(Path(home))
        logs = options.logs or Path(home)
        regions = Regions(options.kvstore, Path(home), logs, stack)

        with ExitStack() as distances:
            for pair, round_trip in ROUND_TRIPS.items():
                distances.enter_context(delayed(regions.network, regions.links(*pair), round_trip))
            regions.command("cluster settings --replication-factor 5 --leader-zones east,west")
            regions.command("backup schedule --every 1d --continuous 1h")

            for region in dict.fromkeys(ZONES):
                yield from lose_region(regions, region, programs)
            yield from switch_over(regions)

        with delayed(regions.network, [link for pair in ROUND_TRIPS for link in regions.links(*pair)], LONG_ROUND_TRIP):
            yield from back_up_over_long_links(regions)


PARTS = {"three-regions": three_regions, "frozen-leader": frozen_leader, "two-regions": two_regions}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kvstore", default="target/dist/kvstore", type=os.path.abspath, help="the kvstore binary", metavar="PATH")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="the parts to run, instead of all")
    parser.add_argument("--dir", help="where to create the nodes' data, instead of TMPDIR")
    parser.add_argument("--logs", type=Path, help="a directory in which to keep the nodes' logs", metavar="DIR")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    if os.geteuid() != 0:
        parser.error("creating network namespaces needs root")
    if not options.in_namespace:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.orig_argv[1:], "--in-namespace"])
    run("ip", "link", "set", "lo", "up")

    if options.logs:
        options.logs.mkdir(parents=True, exist_ok=True)

    measurements = []
    try:
        for measurement in itertools.chain.from_iterable(PARTS[part](options) for part in options.parts):
            measurements.append(measurement)
    except Failure as failure:
        measurements.append(Measurement(str(failure), "failed", meets_target=False))

    print(format_table({"kvstore": measurements}))
    return 0 if all(measurement.meets_target for measurement in measurements) else 1


if __name__ == "__main__":
    sys.exit(main())

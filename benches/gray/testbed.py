"""A cluster whose nodes run in their own network namespaces, and the steps that all rows share."""

import argparse
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tests.system.harness import Failure, Node, sleep, wait_until
from tests.system.harness.network import Network
from tests.system.harness.report import Measurement
from tests.system.harness.tasks import background, repeated

from .clients import SMALL_VALUE_BYTES, Load, put_load
from .monitor import Monitor
from .rates import Rates, compare_rates
from .systems import SYSTEMS

SAMPLE_INTERVAL = 0.5


@dataclass
class Row:
    description: str
    measure: Callable[[Testbed], Iterator[Measurement]]
    size: int = 3
    has_short_log: bool = False


class UnstableCluster(Failure):
    """The leader changed before the fault, so the row can start again."""


def create_directories(options: argparse.Namespace, label: str, stack: ExitStack) -> tuple[Path, Path]:
    """Returns the directories for a cluster's data and for its logs."""
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-gray-", dir=options.dir)))
    logs = options.logs / label if options.logs else home
    logs.mkdir(parents=True, exist_ok=True)
    return home, logs


class Testbed:
    """Runs until the stack closes. `leader` and `followers` are the first shard's replicas before the fault."""

    def __init__(self, options: argparse.Namespace, name: str, row: Row, system: str, stack: ExitStack) -> None:
        self.options = options
        self.stack = stack
        self.is_kvstore = system == "kvstore"
        self.home, self.logs = create_directories(options, f"{name}-{system}", stack)

        self.network = Network(options.congestion, stack)
        self.nodes = [self.network.add_node(self.home, self.logs) for _ in range(row.size)]
        self.cluster = SYSTEMS[system](options, self.nodes, row.size > 3, row.has_short_log)
        for node in self.nodes:
            self.start_node(node)

        # kvstore moves the first elected leaders to their preferred nodes.
        wait_until("all nodes are ready and the leaders are balanced", self.is_stable)
        sleep(options.warm_up)
        wait_until("the cluster is stable", self.is_stable)

        shard = self.shards[0]
        assert shard.leader
        self.leader = shard.leader
        self.followers = [node for node in shard.replicas if node is not shard.leader]

    def start_node(self, node: Node) -> None:
        node.start(self.network.namespaces[node].prefix + self.cluster.server_command(node), self.stack)

    def is_stable(self) -> bool:
        self.shards = self.cluster.stable_shards()
        return bool(self.shards)

    def start_load(self, endpoints: list[Node], value_bytes: int = SMALL_VALUE_BYTES) -> Load:
        """Starts paced puts, and returns once they have a baseline."""
        load = put_load(self.cluster, endpoints, value_bytes)
        self.stack.enter_context(background(load.run))
        sleep(self.options.before)
        return load

    def start_monitor(self, observers: list[Node]) -> None:
        """Starts the row's clock, and samples the cluster from now on. Call this directly before the fault."""
        if not self.is_stable() or self.shards[0].leader is not self.leader:
            raise UnstableCluster("the cluster was not stable before the fault")

        timeline = self.stack.enter_context((self.logs / "timeline.log").open("w"))
        self.monitor = Monitor(self.cluster, observers, self.shards, timeline)
        self.stack.enter_context(repeated(self.monitor.sample, SAMPLE_INTERVAL))

    def sleep_until(self, seconds: float) -> None:
        sleep(seconds - self.monitor.elapsed())

    def rates(self, load: Load, window: tuple[int, int]) -> Rates:
        return compare_rates(load.acknowledged(self.monitor.start), window, self.options)

    def has_new_leader(self) -> bool:
        return self.monitor.leaders.current[0] is not self.leader

    def leader_changes(self) -> Measurement:
        return Measurement("leader changes", str(self.monitor.leaders.changes))

"""Samples a cluster's leaders and readiness."""

import time
from typing import TextIO

from tests.system.harness import Node

from .systems import Cluster, Shard


class LeaderHistory:
    def __init__(self, shards: dict[int, Shard]) -> None:
        self.current = {number: shard.leader for number, shard in shards.items()}
        self.changes = 0

    def update(self, shards: dict[int, Shard]) -> None:
        for number, shard in shards.items():
            if shard.leader and shard.leader is not self.current[number]:
                self.current[number] = shard.leader
                self.changes += 1


class Monitor:
    """Records the observers' readiness, and the leaders that they report."""

    def __init__(self, cluster: Cluster, observers: list[Node], shards: dict[int, Shard], timeline: TextIO) -> None:
        self.cluster = cluster
        self.observers = observers
        self.timeline = timeline
        self.start = time.monotonic()
        self.leaders = LeaderHistory(shards)
        self.unready_counts: list[int] = []
        print(f"start at {time.strftime('%FT%TZ', time.gmtime())}", file=timeline)

    def elapsed(self) -> float:
        return time.monotonic() - self.start

    def sample(self) -> None:
        unready = [node.name for node in self.observers if self.cluster.readiness_status(node) != 200]
        self.unready_counts.append(len(unready))
        self.leaders.update(self.cluster.shards(self.observers))

        leaders = " ".join(leader.name if leader else "-" for _, leader in sorted(self.leaders.current.items()))
        print(f"{self.elapsed():5.1f} s: unready {unready}, leaders {leaders}", file=self.timeline, flush=True)

    def unready_share(self, nodes: int) -> float:
        """Returns the share of the samples in which at least this many nodes were unready."""
        return sum(count >= nodes for count in self.unready_counts) / len(self.unready_counts)

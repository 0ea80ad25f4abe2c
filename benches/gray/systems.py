"""One interface to clusters of kvstore and etcd."""

import argparse
import base64
import json
import re
import secrets
from abc import ABC, abstractmethod
from collections import Counter
from dataclasses import dataclass
from typing import Any, NamedTuple

from tests.system.harness import READINESS_PATH, Failure, Node, serve_command

CLUSTER_SECRET = secrets.token_hex()


class Request(NamedTuple):
    method: str
    path: str
    body: bytes | None


def post(path: str, body: object) -> Request:
    return Request("POST", path, json.dumps(body).encode())


@dataclass
class Shard:
    leader: Node | None
    replicas: list[Node]


def count_led(shards: dict[int, Shard], nodes: list[Node]) -> int:
    return sum(shard.leader in nodes for shard in shards.values())


@dataclass
class Cluster(ABC):
    """The operations that differ between the systems."""

    options: argparse.Namespace
    nodes: list[Node]
    is_split: bool
    # Whether the log is compacted early, so that a follower that misses over 5,200 entries needs a snapshot.
    has_short_log: bool = False

    def stable_shards(self) -> dict[int, Shard]:
        """Returns the shards if all nodes are ready and the leaders are balanced, and otherwise no shards."""
        for node in self.nodes:
            node.require_running()
        if any(self.readiness_status(node) != 200 for node in self.nodes):
            return {}

        shards = self.shards(self.nodes)
        led = Counter(shard.leader for shard in shards.values())
        is_balanced = max(led.values(), default=0) <= len(shards) // len(self.nodes) + 2
        return shards if is_balanced and None not in led else {}

    @abstractmethod
    def server_command(self, node: Node) -> list[str]: ...

    @abstractmethod
    def put_request(self, key: str, value: str) -> Request: ...

    @abstractmethod
    def get_request(self, key: str) -> Request: ...

    @abstractmethod
    def batch_request(self, entries: dict[str, str]) -> Request: ...

    @abstractmethod
    def error_name(self, error: dict[str, Any]) -> str:
        """Returns a short name for an error response."""

    @abstractmethod
    def applied_index(self, node: Node) -> int:
        """Returns the node's applied index in a cluster with one shard, or 0 if the node does not report it."""

    @abstractmethod
    def snapshots_received(self, node: Node) -> int: ...

    @abstractmethod
    def readiness_status(self, node: Node) -> int: ...

    @abstractmethod
    def shards(self, observers: list[Node]) -> dict[int, Shard]:
        """Returns the shards as the observers see them."""

    @abstractmethod
    def lock_command(self, name: str, endpoints: list[Node]) -> list[str]:
        """Returns a command that takes a lock, prints a line that identifies its lease, and exits if it loses the lock."""

    @abstractmethod
    def lease_shard(self, lease: str, shard_count: int) -> int: ...

    @abstractmethod
    def lock_exists(self, name: str, node: Node) -> bool | None:
        """Reads the lock's key. Returns None if the read fails."""


class Kvstore(Cluster):
    def server_command(self, node: Node) -> list[str]:
        settings = [f"kvstore.hash-ring.split-at-start={json.dumps(self.is_split)}"]
        if node.host != "127.0.0.1":
            settings += [f"server.address={node.host}", f"kvstore.node.host={node.host}", f"kvstore.cluster.secret={CLUSTER_SECRET}"]
            settings += ["kvstore.cluster.insecure=true"]
        if self.has_short_log:
            settings += ["kvstore.raft.snapshot-log-size=2MB", "kvstore.raft.log-keep=100"]
            # A snapshot includes the change log, which would hold a second copy of each value.
            settings += ["kvstore.watch.history-time=0ms"]
        return serve_command(self.options.kvstore, node, self.nodes, settings + self.options.set)

    def put_request(self, key: str, value: str) -> Request:
        return Request("PUT", f"/api/v1/json/{key}", value.encode())

    def get_request(self, key: str) -> Request:
        return Request("GET", f"/api/v1/json/{key}", None)

    def batch_request(self, entries: dict[str, str]) -> Request:
        return post("/api/v1/kv/batch", entries)

    def error_name(self, error: dict[str, Any]) -> str:
        return " ".join(detail["reason"] for detail in error.get("details", []) if "reason" in detail)

    def applied_index(self, node: Node) -> int:
        try:
            return int(node.metric("kvstore_raft_applied_index"))
        except Failure:
            return 0

    def snapshots_received(self, node: Node) -> int:
        return int(node.metric('kvstore_raft_snapshots_total{direction="received"}'))

    def readiness_status(self, node: Node) -> int:
        return node.request(READINESS_PATH)[0]

    def shards(self, observers: list[Node]) -> dict[int, Shard]:
        by_name = {node.name: node for node in self.nodes}
        shards = {}
        for observer in observers:
            ring = observer.query("/api/v1/ring")
            nodes = [by_name[node["id"]] for node in ring.get("nodes", [])]
            for number, placement in enumerate(ring.get("placements", [])):
                replicas = [nodes[index] for index in placement["replicas"]]
                # A node without a replica may not have learned of a new leader.
                if observer in replicas:
                    leader = placement.get("leader")
                    shards[number] = Shard(None if leader is None else nodes[leader], replicas)
        return shards

    def lock_command(self, name: str, endpoints: list[Node]) -> list[str]:
        flags = [f"--endpoint=http://{node.host}:{node.peer_port}" for node in endpoints]
        return [self.options.kvstore, "lock", name, *flags, "--", "sh", "-c", 'echo "$KVSTORE_LOCK_LEASE"; read -r _']

    def lease_shard(self, lease: str, shard_count: int) -> int:
        # The top 16 of the id's 63 bits are the lease's position in the hash space.
        return (int(lease) >> 47) * shard_count >> 16

    def lock_exists(self, name: str, node: Node) -> bool | None:
        return {200: True, 404: False}.get(node.request(f"/api/v1/json/{name}")[0])


def to_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd(Cluster):
    def server_command(self, node: Node) -> list[str]:
        members = ",".join(f"{member.name}=http://{member.host}:{member.peer_port}" for member in self.nodes)
        return [
            self.options.etcd,
            f"--name={node.name}",
            f"--listen-client-urls=http://{node.host}:{node.http_port}",
            f"--advertise-client-urls=http://{node.host}:{node.http_port}",
            f"--listen-peer-urls=http://{node.host}:{node.peer_port}",
            f"--initial-advertise-peer-urls=http://{node.host}:{node.peer_port}",
            f"--initial-cluster={members}",
            "--data-dir=data",
            # The default since etcd 3.5.
            "--pre-vote",
            f"--max-request-bytes={10 << 20}",
            *(["--snapshot-count=200"] if self.has_short_log else []),
        ]

    def put_request(self, key: str, value: str) -> Request:
        return post("/v3/kv/put", {"key": to_base64(key), "value": to_base64(value)})

    def get_request(self, key: str) -> Request:
        return post("/v3/kv/range", {"key": to_base64(key)})

    def batch_request(self, entries: dict[str, str]) -> Request:
        puts = [{"requestPut": {"key": to_base64(key), "value": to_base64(value)}} for key, value in entries.items()]
        return post("/v3/kv/txn", {"success": puts})

    def error_name(self, error: dict[str, Any]) -> str:
        return str(error.get("message", "")).removeprefix("etcdserver: ").partition(",")[0]

    def applied_index(self, node: Node) -> int:
        return int(node.query("/v3/maintenance/status", {}).get("raftAppliedIndex", 0))

    def snapshots_received(self, node: Node) -> int:
        metrics = node.request("/metrics")[1].decode()
        return sum(map(int, re.findall(r"^etcd_network_snapshot_receive_success\S* (\d+)$", metrics, re.MULTILINE)))

    def readiness_status(self, node: Node) -> int:
        status, _ = node.request("/readyz")
        # Older releases have only /health.
        return node.request("/health")[0] if status == 404 else status

    def shards(self, observers: list[Node]) -> dict[int, Shard]:
        by_name = {node.name: node for node in self.nodes}
        for observer in observers:
            status = observer.query("/v3/maintenance/status", {})
            members = observer.query("/v3/cluster/member/list", {}).get("members")
            if status and members:
                by_id = {member["ID"]: by_name.get(member.get("name")) for member in members}
                return {0: Shard(by_id.get(status.get("leader")), self.nodes)}
        return {}

    def lock_command(self, name: str, endpoints: list[Node]) -> list[str]:
        addresses = ",".join(f"{node.host}:{node.http_port}" for node in endpoints)
        return [self.options.etcdctl, f"--endpoints={addresses}", "lock", name]

    def lease_shard(self, lease: str, shard_count: int) -> int:
        return 0

    def lock_exists(self, name: str, node: Node) -> bool | None:
        response = node.query("/v3/kv/range", {"key": to_base64(f"{name}/"), "range_end": to_base64(f"{name}0")})
        return "kvs" in response if response else None


SYSTEMS: dict[str, type[Kvstore] | type[Etcd]] = {"kvstore": Kvstore, "etcd": Etcd}

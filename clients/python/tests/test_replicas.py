"""The choice among a shard's replicas, and routing by key group."""

import json
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from fake import Fake, answer
from test_routing import PATIENCE, Open, Serve, router, until, until_at

import kvstore
from kvstore import _operations as operations
from kvstore._routing import LEADER_WRITES_MAX, Ring, key_group, shard_of
from kvstore.v1 import kv_pb2

GROUP = "tenants/acme"
KEY = f"{GROUP}/orders/7"
LEADER, FOLLOWER, DOWN, ENDPOINT = range(4)


def ring(addresses: list[str], shards: int) -> kv_pb2.GetRingResponse:
    """Returns a ring in which only the shard of `GROUP` has nodes."""
    placements = [kv_pb2.RingShard(shard=shard) for shard in range(shards)]
    placements[shard_of(GROUP, shards)].MergeFrom(kv_pb2.RingShard(leader=LEADER, replicas=[LEADER, FOLLOWER, DOWN]))
    nodes = [kv_pb2.RingNode(address=address, up=n != DOWN) for n, address in enumerate(addresses)]
    rule = kv_pb2.KeyGroups(delimiter="/", segments=2)
    return kv_pb2.GetRingResponse(shards=shards, nodes=nodes, placements=placements, key_groups=rule)


def start(open_client: Open, serve: Serve, shards: int) -> tuple[Any, list[Fake]]:
    # An empty message is a valid response to every method.
    nodes = [serve(answer(kv_pb2.PutResponse())) for _ in range(4)]
    nodes[ENDPOINT].ring = answer(ring([node.endpoint for node in nodes], shards))
    client = open_client(nodes[ENDPOINT])
    for node in (LEADER, FOLLOWER):
        until_at(nodes[node], lambda: client.get(KEY))
    return client, nodes


def receivers(nodes: list[Fake], call: Callable[[], object]) -> set[int]:
    """Returns the nodes that receive any of 40 calls. A fair choice of two misses one with probability 2^-39."""
    before = [len(node.requests) for node in nodes]
    for _ in range(40):
        call()
    return {n for n, node in enumerate(nodes) if len(node.requests) > before[n]}


def test_key_group_vectors() -> None:
    vectors = json.loads((Path(__file__).parents[2] / "conformance/routing/key_groups.json").read_text())
    assert vectors
    for vector in vectors:
        group = key_group(vector["key"], kv_pb2.KeyGroups(delimiter=vector["delimiter"], segments=vector["segments"]))
        assert (group, shard_of(group, 16)) == (vector["group"], vector["shard"])


def test_calls_within_a_key_group_go_to_its_replicas(open_client: Open, serve: Serve) -> None:
    assert shard_of(KEY, 16) != shard_of(GROUP, 16)
    client, nodes = start(open_client, serve, 16)
    assert receivers(nodes, lambda: client.get(KEY)) == {LEADER, FOLLOWER}
    assert receivers(nodes, lambda: client.batch_get([KEY])) == {LEADER, FOLLOWER}
    assert receivers(nodes, lambda: list(client.range(prefix=f"{GROUP}/", start="a"))) == {LEADER, FOLLOWER}
    assert receivers(nodes, lambda: list(client.range(start=KEY, consistency="snapshot"))) == {LEADER}
    assert receivers(nodes, lambda: client.get(KEY, consistency="lease")) == {LEADER}
    assert receivers(nodes, lambda: client.get(KEY, consistency="stale")) == {ENDPOINT}
    assert receivers(nodes, lambda: client.batch_put({KEY: 1})) == {LEADER}
    assert receivers(nodes, lambda: client.txn(do=[kvstore.add(KEY)])) == {LEADER}
    assert receivers(nodes, lambda: client.delete_range(prefix=f"{GROUP}/")) == {LEADER}


@pytest.mark.parametrize("shards", [1, 16])
def test_writes_are_spread_only_with_one_shard_and_many_in_flight(shards: int) -> None:
    routing, put = router("h:1"), operations.put(KEY, 1)
    routing._learned(Ring(ring(["h:1", "h:2", "h:3"], shards)))
    for _ in range(2):
        tokens = range(LEADER_WRITES_MAX + 1)
        spread = [routing.begin_call(put, token) for token in tokens]
        for token in tokens:
            routing.end_call(token)
        assert spread == [False] * LEADER_WRITES_MAX + [shards == 1]


@pytest.mark.parametrize("write", [False, True])
def test_a_frozen_follower_fails_no_call(
    open_client: Open, serve: Serve, monkeypatch: pytest.MonkeyPatch, write: bool
) -> None:
    monkeypatch.setattr("kvstore._routing.LEADER_WRITES_MAX", 0)
    client, nodes = start(open_client, serve, 1)
    follower, thawed = nodes[FOLLOWER], threading.Event()
    follower.serving, follower.acts = False, [lambda request, context: thawed.wait(PATIENCE)]
    for node in nodes:
        node.requests.clear()

    def call() -> object:
        return client.put(KEY, 1, timeout=3) if write else client.get(KEY, timeout=3)

    try:
        until(lambda: bool(follower.requests), call)
        assert follower.requests == nodes[LEADER].requests[-1:]
        assert not nodes[ENDPOINT].requests
        assert receivers(nodes, call) == {LEADER}
    finally:
        thawed.set()

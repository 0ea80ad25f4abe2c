"""The cluster version check, paged queries and typed errors. The conformance suite covers the calls' results."""

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from fake import Fake, answer, items, refuse

import kvstore
from kvstore import AsyncClient, Client, Entry, Unsupported, field
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]
ADULT = field("/age", ">=", 18)
VERSION_3 = answer(kv_pb2.GetRingResponse(cluster_version=3))

NEW_CALLS: list[Callable[[Any], object]] = [
    lambda kv: kv.put("a", 1, lease=0),
    lambda kv: kv.put_raw("a", b"", keep_ttl=True),
    lambda kv: kv.get("a", pointer=""),
    lambda kv: kv.touch("a", 1),
    lambda kv: kv.merge_patch("a", {}),
    lambda kv: kv.json_patch("a", []),
    lambda kv: kv.count(),
    lambda kv: next(kv.range(filter=[ADULT])),
    lambda kv: next(kv.scan(fields=["/a"])),
    lambda kv: next(kv.list_folder()),
    lambda kv: next(kv.watch(filter=[ADULT])),
    lambda kv: next(kv.watch(fields=["/a"])),
    lambda kv: kv.txn(when=[kvstore.has_field("a", ADULT)]),
    lambda kv: kv.txn(when=[kvstore.has_lease("a", 1)]),
    lambda kv: kv.txn(do=[kvstore.add("a", ttl=1)]),
    lambda kv: kv.txn(do=[kvstore.add("a", pointer="/n")]),
    lambda kv: kv.txn(do=[kvstore.touch("a", None)]),
    lambda kv: kv.txn(otherwise=[kvstore.put("a", 1, lease=1)]),
    lambda kv: kv.grant_lease(1),
    lambda kv: next(kv.list_leases()),
    lambda kv: kv.lock("a"),
]


@pytest.mark.parametrize("version", [None, 0, 2])
def test_old_server_receives_no_new_field(
    open_client: Open, serve: Serve, version: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore._version.STARTUP_SECONDS", 0)
    server = serve(answer(kv_pb2.PutResponse(version=7)))
    if version is not None:
        server.ring = answer(kv_pb2.GetRingResponse(cluster_version=version))
    kv = open_client(server, route=False)
    for call in NEW_CALLS:
        with pytest.raises(Unsupported, match="kvstore cluster upgrade"):
            call(kv)
    assert server.requests == []
    assert kv.put("a", 1) == 7
    server.ring = VERSION_3
    assert kv.put("a", 1, lease=1) == 7


def test_check_waits_for_a_starting_node_and_caches_success(open_client: Open, serve: Serve) -> None:
    server = serve(answer(kv_pb2.PutResponse()))
    server.ring = lambda request, context: kv_pb2.GetRingResponse(cluster_version=server.rings + 1)
    kv = open_client(server, route=False)
    for _ in range(3):
        kv.put("a", 1, keep_ttl=True)
    assert server.rings == 2


def test_sessions_check_the_version_without_reordering(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore._version.STARTUP_SECONDS", 0)
    values = []

    def respond(requests: Any, context: Any) -> Iterator[Any]:
        for request in requests:
            values.append(request.put.value)
            yield kv_pb2.SessionResponse(id=request.id, put=kv_pb2.PutResponse())

    async def run() -> None:
        async with AsyncClient(server.endpoint, route=False) as kv, kv.session() as session:
            errors = await asyncio.gather(*(session.put("a", 0, lease=1) for _ in range(5)), return_exceptions=True)
            assert ({type(error) for error in errors}, server.rings) == ({Unsupported}, 2)
            server.ring = VERSION_3
            await asyncio.gather(session.put("a", 1, keep_ttl=True), session.put("a", 2))

    server = serve(respond)
    with Client(server.endpoint, route=False) as kv, kv.session() as session, pytest.raises(Unsupported):
        session.put("a", 0, lease=1)
    asyncio.run(run())
    assert values == ["1", "2"]


def test_queries_continue_after_empty_pages(open_client: Open, serve: Serve) -> None:
    pages = [
        kv_pb2.RangeResponse(next_page_token="1"),
        kv_pb2.RangeResponse(items=items("a")),
        kv_pb2.CountResponse(count=2, next_page_token="2"),
        kv_pb2.CountResponse(next_page_token="3"),
        kv_pb2.CountResponse(count=3),
        kv_pb2.RangeResponse(items=items("ca"), prefixes=["b/"]),
    ]
    server = serve(*map(answer, pages))
    server.ring = VERSION_3
    kv = open_client(server, route=False)
    assert [entry.key for entry in kv.scan(filter=[ADULT])] == ["a"]
    assert kv.count() == 5
    assert [getattr(item, "key", item) for item in kv.list_folder(reverse=True)] == ["c", "b/", "a"]
    assert [request.page_token for request in server.requests] == ["", "1", "", "2", "3", ""]


@pytest.mark.parametrize(
    ("code", "reason", "kind"),
    [
        ("NOT_FOUND", "KEY_NOT_FOUND", kvstore.KeyNotFound),
        ("NOT_FOUND", "FIELD_NOT_FOUND", kvstore.FieldNotFound),
        ("NOT_FOUND", "LEASE_NOT_FOUND", kvstore.LeaseNotFound),
        ("FAILED_PRECONDITION", "PATCH_FAILED", kvstore.PatchFailed),
    ],
)
def test_typed_errors_resolve_an_unknown_outcome(
    open_client: Open, serve: Serve, code: str, reason: str, kind: type[Exception]
) -> None:
    server = serve(refuse("DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN"), refuse(code, reason))
    server.ring = VERSION_3
    with pytest.raises(kind):
        open_client(server, route=False).txn(do=[kvstore.merge_patch("a", {})])


def test_filtered_watch_drops_an_unmatched_key(open_client: Open, endpoints: str) -> None:
    kv, key = open_client(*endpoints.split(",")), secrets.token_hex(8)
    mirror: dict[str, Entry] = {}
    kv.put(key, {"name": "Ada", "age": 36}, ttl=60)
    with closing(kv.watch(keys=[key], state=True, filter=[ADULT], fields=["/name"])) as changes:
        next(changes).apply_to(mirror)
        assert mirror[key].json() == {"/name": "Ada"}
        version = kv.merge_patch(key, {"age": 1})
        change = next(changes)
        change.apply_to(mirror)
        assert (change.kind, change.version, mirror) == ("unmatched", version, {})


def test_keep_ttl_in_transact_follows_buffered_writes(serve: Serve) -> None:
    def write(t: kvstore.Transaction) -> None:
        t.put("a", 1, lease=7)
        t.delete("b")
        for key in "ac":
            t.put(key, 2, keep_ttl=True)
        with pytest.raises(kvstore.KeyNotFound):
            t.put("b", 2, keep_ttl=True)

    server = serve(answer(kv_pb2.TxnResponse(succeeded=True)))
    server.ring = VERSION_3
    with Client(server.endpoint, route=False) as kv:
        kv.transact(write)
    assert list(server.requests[0].operations) == [
        kvstore.put("a", 2, lease=7),
        kvstore.delete("b"),
        kvstore.put("c", 2, keep_ttl=True),
    ]

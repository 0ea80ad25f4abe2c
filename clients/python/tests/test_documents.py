"""Paged queries and typed errors. The conformance suite covers the calls' results."""

import secrets
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
from fake import Fake, answer, items, refuse

import kvstore
from kvstore import Client, Entry, field
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]
ADULT = field("/age", ">=", 18)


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
    kv = open_client(server, route=False)
    assert [entry.key for entry in kv.range(filter=[ADULT])] == ["a"]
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
    with Client(server.endpoint, route=False) as kv:
        kv.transact(write)
    assert list(server.requests[0].operations) == [
        kvstore.put("a", 2, lease=7).message,
        kvstore.delete("b"),
        kvstore.put("c", 2, keep_ttl=True).message,
    ]

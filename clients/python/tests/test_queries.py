"""Queries and index management against a scripted server."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from fake import Fake, answer, items, refuse

import kvstore
from kvstore import DeadlineExceeded, KvError, Unsupported, field, field_contains, field_one_of
from kvstore.v1 import kv_pb2

Serve = Callable[..., Fake]
Open = Callable[..., Any]

BUILDING = kv_pb2.Index(name="i", fields=["/a"], shards=2, shards_ready=1)
READY = kv_pb2.Index(name="i", fields=["/a"], shards=2, shards_ready=2, ready=True)
CREATED = answer(kv_pb2.CreateIndexResponse(index=BUILDING, created=True))


def page(keys: str, token: str = "", count: int = 0) -> Any:
    return answer(kv_pb2.QueryResponse(items=items(keys), next_page_token=token, count=count))


def listing(*indexes: kv_pb2.Index) -> Any:
    return answer(kv_pb2.ListIndexesResponse(indexes=indexes))


def test_query_retries_and_pages_up_to_its_limit(serve: Serve, open_client: Open) -> None:
    server = serve(page("ba", "1"), refuse("UNAVAILABLE", "NO_QUORUM"), page("", "2"), page("c", "3"))
    tests = [field_one_of("/s", ("x", 1)), field("/n", ">", 1), field_contains("/t", "y")]

    found = open_client(server).query(filter=tests, order_by="", limit=3, page_size=2)

    assert [entry.key for entry in found] == ["b", "a", "c"]
    assert [(each.page_token, each.limit) for each in server.requests] == [("", 2), ("1", 1), ("1", 1), ("2", 1)]
    last = server.requests[-1]
    assert last.HasField("order_by")
    assert (last.filter[0].greater, last.membership[0].one_of, last.membership[1].contains) == ("1", '["x",1]', '"y"')


def test_query_page_passes_tokens(serve: Serve, open_client: Open) -> None:
    server = serve(page("a", "next"), page("b"))
    kv = open_client(server)

    first = kv.query_page(limit=1)
    second = kv.query_page(limit=1, page_token=first.next_page_token)

    assert (second.entries[0].key, second.next_page_token) == ("b", None)
    assert [each.page_token for each in server.requests] == ["", "next"]


def test_query_count_adds_up_pages(serve: Serve, open_client: Open) -> None:
    server = serve(page("", "1", count=2), page("", count=3))
    assert open_client(server).query_count() == 5
    assert [(each.count_only, each.page_token) for each in server.requests] == [(True, ""), (True, "1")]


def test_missing_index_error_has_the_command(serve: Serve, open_client: Open) -> None:
    server = serve(refuse("FAILED_PRECONDITION", "FAILED_PRECONDITION", command="kvstore index create i"))
    with pytest.raises(KvError) as raised:
        list(open_client(server).query(order_by="/a"))
    assert raised.value.metadata == {"command": "kvstore index create i"}


def test_unimplemented_method_is_unsupported(serve: Serve, open_client: Open) -> None:
    kv = open_client(serve(refuse("UNIMPLEMENTED")))
    calls: list[Callable[[], object]] = [
        lambda: list(kv.query()),
        kv.query_page,
        kv.query_count,
        kv.explain,
        lambda: kv.create_index("i", prefix="", fields=["/a"]),
        kv.list_indexes,
        lambda: kv.drop_index("i"),
    ]
    for call in calls:
        with pytest.raises(Unsupported):
            call()


def test_statistics_are_optional_and_do_not_affect_equality(serve: Serve, open_client: Open) -> None:
    explained = kv_pb2.QueryResponse(plan=kv_pb2.QueryPlan(rows_examined=1, entries_examined=2, rows_skipped=3))
    kv = open_client(serve(answer(explained), listing(kv_pb2.Index(name="i", reads=0))))

    plan = kv.explain()
    assert (plan.entries_examined, plan.rows_skipped) == (2, 3)
    assert plan == kvstore.QueryPlan((), 0, 0, "", 1, 0)

    (index,) = kv.list_indexes()
    assert (index.size_bytes, index.reads, index.last_read_ms) == (None, 0, None)
    assert index == kvstore.IndexInfo("i", "", (), 0, "", False, 0, 0, 0, 0)


def test_ranges_test_membership(open_client: Open, endpoints: str, key: str) -> None:
    kv = open_client(endpoints)
    kv.batch_put({f"{key}{index:04}": {"tags": ["even" if index % 2 == 0 else "odd"]} for index in range(2_100)})
    tests = [field_contains("/tags", "odd")]

    found = kv.range(prefix=key, filter=tests, reverse=True, limit=3, page_size=2)
    assert [entry.key[-4:] for entry in found] == ["2099", "2097", "2095"]
    assert kv.count(prefix=key, filter=iter(tests)) == len(list(kv.scan(prefix=key, filter=tests))) == 1_050


def test_misplaced_tests_are_not_sent(serve: Serve, open_client: Open) -> None:
    server = serve(refuse("INTERNAL"))
    kv = open_client(server)
    test: Any = field_contains("/tags", "a")

    for method in (kv.list_folder, kv.watch, partial(kv.cache, "p")):
        with pytest.raises(TypeError, match="FieldTest, not MembershipTest"):
            method(filter=[test])
    with pytest.raises(TypeError, match="FieldTest, not MembershipTest"):
        kvstore.has_field("k", test)
    with pytest.raises(TypeError, match=r"filter\[0\]"):
        kv.query(filter=["a"])
    with pytest.raises(TypeError, match="sort"):
        kv.query(sort="-/a")
    with pytest.raises(TypeError, match="a list of values"):
        field_one_of("/status", "open")
    assert server.requests == []


def test_create_index_waits_unless_disabled(serve: Serve, open_client: Open) -> None:
    server = serve(CREATED, CREATED, listing(BUILDING), listing(READY))
    kv = open_client(server)

    assert not kv.create_index("i", prefix="", fields=["/a"], wait=False).ready
    result = kv.create_index("i", prefix="", fields=["/a"])

    assert (result.ready, len(server.requests)) == (True, 4)


@pytest.mark.usefixtures("no_waits")
def test_wait_outlasts_an_outage(serve: Serve, open_client: Open) -> None:
    outage = [refuse("UNAVAILABLE", "NO_QUORUM")] * 15
    server = serve(CREATED, *outage, refuse("DEADLINE_EXCEEDED"), listing(READY))
    assert open_client(server).create_index("i", prefix="", fields=["/a"]).ready


def test_wait_ends_after_a_permanent_error(serve: Serve, open_client: Open) -> None:
    server = serve(CREATED, refuse("UNAUTHENTICATED", "UNAUTHENTICATED"))
    with pytest.raises(kvstore.Unauthenticated):
        open_client(server).create_index("i", prefix="", fields=["/a"])


def test_wait_ends_if_the_index_is_dropped(serve: Serve, open_client: Open) -> None:
    with pytest.raises(KvError, match="was dropped") as raised:
        open_client(serve(CREATED, listing())).create_index("i", prefix="", fields=["/a"])
    assert raised.value.metadata == {"index": "i"}


def test_wait_ends_at_the_timeout(serve: Serve, open_client: Open) -> None:
    with pytest.raises(DeadlineExceeded, match="build continues"):
        open_client(serve(CREATED, listing(BUILDING))).create_index("i", prefix="", fields=["/a"], timeout=2)

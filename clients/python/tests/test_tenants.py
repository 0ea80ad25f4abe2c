"""The quota error, aggregates, times and key patterns against a scripted server."""

from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any

import pytest
from fake import Fake, answer, refuse

from kvstore import OutcomeUnknown, QuotaExceeded, as_time, descending, field
from kvstore.v1 import kv_pb2

Serve = Callable[..., Fake]
Open = Callable[..., Any]


def test_quota_error_is_final_and_keeps_the_endpoint(serve: Serve, open_client: Open) -> None:
    quota = partial(refuse, "RESOURCE_EXHAUSTED", "QUOTA")
    spare = serve(answer(kv_pb2.PutResponse(version=7)))
    kv = open_client(serve(quota(tenant="t/a/"), quota(tenant=""), quota()), spare)

    for tenant in ("t/a/", ""):
        with pytest.raises(QuotaExceeded) as raised:
            kv.put("a", 1)
        assert raised.value.tenant == tenant

    assert kv.put("a", 1) == 7, "a limit without a tenant is retried"


def test_partial_write_over_a_quota_is_final(serve: Serve, open_client: Open) -> None:
    spare = serve(answer(kv_pb2.PutResponse(version=7)))
    kv = open_client(serve(refuse("DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN", tenant="")), spare)

    with pytest.raises(OutcomeUnknown):
        kv.put("a", 1)


def test_time_query_encodes_its_operand(serve: Serve, open_client: Open) -> None:
    current = answer(kv_pb2.QueryResponse(next_page_token="more"))
    server = serve(current, answer(kv_pb2.QueryResponse()))
    before = field("/a", "<", datetime(2026, 3, 1, 9, tzinfo=UTC))

    open_client(server, route=False).query_count(filter=[before], as_time=["/a"])
    assert server.requests[1].filter[0].less == '"2026-03-01T09:00:00.000000Z"'


def test_aggregate_follows_tokens_and_keeps_every_digit(serve: Serve, open_client: Open) -> None:
    exact = "1234567890" * 4 + ".01"
    last = kv_pb2.AggregateResponse()
    last.groups.add(value="0.1").fields.add(pointer="/a", sum=exact)
    server = serve(answer(kv_pb2.AggregateResponse(next_page_token="more")), answer(last))

    (group,) = open_client(server, route=False).aggregate(fields=["/a"], group_by="/rate")

    assert (group.value, group.fields["/a"].sum) == (Decimal("0.1"), Decimal(exact))
    assert [each.page_token for each in server.requests] == ["", "more"]


def test_create_index_reports_mistakes(serve: Serve, open_client: Open, caplog: pytest.LogCaptureFixture) -> None:
    server = serve(answer(kv_pb2.CreateIndexResponse(warning="use a pattern")))
    create = partial(open_client(server).create_index, "i", fields=[descending(as_time("/a"))], wait=False)

    with pytest.raises(TypeError, match="a prefix or a pattern"):
        create(pattern="")

    create(prefix="*/")
    assert "use a pattern" in caplog.text
    assert server.requests[0].fields == ["-time(/a)"]

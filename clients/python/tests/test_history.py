"""Key history, rollbacks and comments."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from fake import Fake, answer, refuse

import kvstore
from kvstore import Client, KvError, QuotaExceeded, VersionMismatch
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]

NOW = datetime.now(UTC)


def test_unsafe_arguments_are_rejected(open_client: Open, serve: Serve) -> None:
    kv = open_client(serve(), route=False)

    with pytest.raises(TypeError, match="needs if_unchanged or if_version"):
        kv.rollback("a", 1)
    with pytest.raises(ValueError, match="to_version is 0"):
        kv.rollback("a", 0, if_version=1)
    with pytest.raises(ValueError, match="no time zone"):
        kv.plan_rollback("a", datetime.now())
    with pytest.raises(TypeError, match="either a prefix or a pattern"):
        kv.disable_history()
    with pytest.raises(TypeError, match="either a prefix or a pattern"):
        kv.enable_history("a/", pattern="*/")
    with pytest.raises(ValueError, match="all=True"):
        kv.purge_history_prefix("")


def test_enable_waits_for_a_pattern_and_logs_the_warning(
    open_client: Open, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    ready = kv_pb2.HistoryPolicy(prefix="*/", pattern="*/", ready=True)
    enabled = kv_pb2.EnableHistoryResponse(warning="a probable mistake")
    server = serve(answer(enabled), answer(kv_pb2.ListHistoryPoliciesResponse(policies=[ready])))

    assert open_client(server, route=False).enable_history(pattern="*/").pattern == "*/"
    assert "a probable mistake" in caplog.text


def test_prefix_purge_adds_up_its_pages(open_client: Open, serve: Serve) -> None:
    pages = [kv_pb2.PurgeHistoryResponse(purged=2, next_page_token="1"), kv_pb2.PurgeHistoryResponse(purged=3)]
    server = serve(*map(answer, pages))

    assert open_client(server, route=False).purge_history_prefix("", all=True) == 5
    assert [(each.HasField("prefix"), each.page_token) for each in server.requests] == [(True, ""), (True, "1")]


def test_apply_passes_on_the_ttl_of_each_step(open_client: Open, serve: Serve) -> None:
    steps = [kv_pb2.RollbackStep(key=str(ttl), to_version=1, if_version=2, ttl=ttl) for ttl in (None, 0, 60)]
    first = kv_pb2.PlanRollbackResponse(steps=steps, approximate=True, next_page_token="1")
    server = serve(answer(first), answer(kv_pb2.PlanRollbackResponse()), answer(kv_pb2.RollbackResponse()))
    kv = open_client(server, route=False)

    plan = kv.plan_rollback("", NOW)
    kv.apply_rollback(plan)

    assert plan.approximate
    assert list(server.requests[-1].steps) == steps


@pytest.mark.parametrize(
    ("outcomes", "sent", "restored"),
    [("-+-+", "abaa", None), ("--", "ab", "0"), ("-+-", "ab" + "a" * 12, "1")],
    ids=["freed", "nothing applied", "never freed"],
)
def test_apply_defers_pages_over_quota(
    open_client: Open, serve: Serve, monkeypatch: pytest.MonkeyPatch, outcomes: str, sent: str, restored: str | None
) -> None:
    monkeypatch.setattr("kvstore._rollback.QUOTA_RETRY_SECONDS", 0)
    acts = {"+": answer(kv_pb2.RollbackResponse()), "-": refuse("RESOURCE_EXHAUSTED", "QUOTA", tenant="")}
    server = serve(*(acts[each] for each in outcomes))
    kv = open_client(server, route=False)
    pages = tuple((kvstore.RollbackStep(key=key, to_version=1, if_version=2),) for key in "ab")
    plan = kvstore.RollbackPlan(pages=pages, unreachable_keys=(), leased_keys=())

    if restored is None:
        assert kv.apply_rollback(plan) == 2
    else:
        with pytest.raises(QuotaExceeded) as raised:
            kv.apply_rollback(plan)
        assert raised.value.metadata["restored"] == restored

    assert "".join(each.steps[0].key for each in server.requests) == sent
    assert len({each.request_id for each in server.requests}) == len(sent)


def test_enable_waits_for_its_policy(open_client: Open, serve: Serve) -> None:
    other = kv_pb2.HistoryPolicy(prefix="o/", ready=True)
    states = [kv_pb2.HistoryPolicy(prefix="p/", ready=ready) for ready in (False, True)]
    polls = [answer(kv_pb2.ListHistoryPoliciesResponse(policies=[other, state])) for state in states]
    server = serve(answer(kv_pb2.EnableHistoryResponse(policy=states[0])), *polls)

    assert open_client(server, route=False).enable_history("p/").ready
    assert len(server.requests) == 3


def test_apply_retries_a_page_and_reports_its_progress(open_client: Open, serve: Serve) -> None:
    steps = [kv_pb2.RollbackStep(key=key, to_version=0, if_version=1) for key in "abd"]
    server = serve(
        answer(kv_pb2.PlanRollbackResponse(steps=steps[:2], next_page_token="1")),
        answer(kv_pb2.PlanRollbackResponse(unreachable_keys=["c"], next_page_token="2")),
        answer(kv_pb2.PlanRollbackResponse(steps=steps[2:])),
        refuse("UNAVAILABLE"),
        answer(kv_pb2.RollbackResponse()),
        refuse("ABORTED", "VERSION_MISMATCH"),
    )
    kv = open_client(server, route=False)
    plan = kv.plan_rollback("", NOW)

    with pytest.raises(KvError, match="skip_unreachable"):
        kv.apply_rollback(plan)
    with pytest.raises(VersionMismatch) as raised:
        kv.apply_rollback(plan, skip_unreachable=True, comment="undo")

    lost, retried, rejected = server.requests[3:]
    assert lost.request_id == retried.request_id != rejected.request_id
    assert (list(rejected.steps), rejected.comment) == (steps[2:], "undo")
    assert raised.value.metadata["restored"] == "2"


def test_plan_is_bounded(open_client: Open, serve: Serve) -> None:
    server = serve(answer(kv_pb2.PlanRollbackResponse(leased_keys=["a"] * 30_000, next_page_token="1")))

    with pytest.raises(KvError, match="more than 100000 keys"):
        open_client(server, route=False).plan_rollback("", NOW)


def test_node_records_and_rolls_back(open_client: Open, endpoints: str, key: str) -> None:
    kv = open_client(endpoints, timeout=30)
    first = kv.put_text(key, '{ "n": 1 }', ttl=3600)
    policy = kv.enable_history(key, versions=9, keep=timedelta(hours=1))
    assert (policy.ready, policy.versions, policy.keep) == (True, 9, timedelta(hours=1))

    second = kv.put_raw(key, b"\xff", comment="break")
    kv.delete(key, comment="remove")
    assert kv.get_version(key, second).entry.raw == b"\xff"
    assert [each.entry for each in kv.history_prefix(key, deleted_only=True)] == [None]

    with pytest.raises(VersionMismatch):
        kv.rollback(key, first, if_version=second)
    newest = kv.get_version(key, kv.rollback(key, first, if_unchanged=None, ttl=0, comment="fix"))
    assert (newest.entry.text, newest.entry.ttl, newest.restored_version) == ('{ "n": 1 }', None, first)

    changes = [f"{each.operation}:{each.comment}" for each in kv.history(key, page_size=3)]
    assert changes == ["rollback:fix", "delete:remove", "put:break", "existing:"]

    kv.get_at(key, newest.time)  # Dates all later writes after that time.
    kv.batch_put({key: 2, f"{key}/new": 3})
    later = kv.history_prefix(key, since=newest.time + timedelta(milliseconds=1), omit_values=True)
    assert [each.entry.text for each in later] == [None, None]
    assert kv.apply_rollback(kv.plan_rollback(key, newest.time)) == 2
    assert [each.text for each in kv.range(prefix=key)] == ['{ "n": 1 }']

    assert kv.purge_history(key) == 5
    assert kv.get_version(key, first) is None
    assert kv.disable_history(key)


def test_node_records_comments_of_transactions_and_sessions(endpoints: str, key: str) -> None:
    with Client(endpoints, timeout=30) as kv, kv.session() as session:
        kv.enable_history(key)

        kv.transact(lambda t: t.put(key, {}), comment="transaction")
        kv.transact(lambda t: (t.get(key), t.get(f"{key}/other")), comment="no write")
        session.merge_patch(key, {"n": 1}, comment="session").result()

        assert [each.comment for each in kv.history(key)] == ["session", "transaction"]

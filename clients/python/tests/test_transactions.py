"""Requests, retries and outcomes of `txn` and `transact`. Each test runs with both clients."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from client_steps import Person
from fake import Fake, answer, refuse

from kvstore import (
    Client,
    Corruption,
    DeadlineExceeded,
    InvalidArgument,
    KvError,
    OutcomeUnknown,
    VersionMismatch,
    absent,
    add,
    delete,
    exists,
    get,
    has_raw,
    has_value,
    has_version,
    put,
    put_raw,
)
from kvstore._transact import WAIT_MAX_SECONDS, Runs
from kvstore.v1 import kv_pb2

Open = Callable[..., Any]
Serve = Callable[..., Fake]

DONE, REFUSED = kv_pb2.TxnResponse(succeeded=True), kv_pb2.TxnResponse(failed_conditions=[0])


@pytest.fixture(autouse=True)
def no_waits_between_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore._transact.WAIT_FIRST_SECONDS", 0.0)


def store(*answers: Any) -> Any:
    """Every key but `none` holds 1, with an increasing version. Transactions get `answers`, repeating the last."""
    left, versions = list(answers), iter(range(1, 1_000))

    def act(request: Any, context: Any) -> Any:
        if isinstance(request, kv_pb2.TxnRequest):
            made = left.pop(0) if len(left) > 1 else left[0]
            return made(request, context) if callable(made) else made
        if request.key == "broken":
            return refuse("DATA_LOSS", "CORRUPTION")(request, context)
        if request.key == "none":
            return refuse("NOT_FOUND", "KEY_NOT_FOUND")(request, context)
        return kv_pb2.GetResponse(key=request.key, value="1", version=next(versions))

    return act


def transactions(server: Fake) -> list[Any]:
    return [request for request in server.requests if isinstance(request, kv_pb2.TxnRequest)]


def transact(client: Any, function: Callable[[Any], Awaitable[Any]], **options: Any) -> Any:
    """Runs an `async` function with either client. For `Client`, the function never suspends."""
    if not isinstance(client, Client):
        return client.transact(function, **options)

    def run(transaction: Any) -> Any:
        try:
            function(Awaited(transaction)).__await__().send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("a blocking client has nothing to wait for")

    return client.transact(run, **options)


class Awaited:
    """A `Transaction` whose reads can be awaited."""

    def __init__(self, transaction: Any) -> None:
        self._transaction = transaction

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transaction, name)

    async def get(self, key: str) -> Any:
        return self._transaction.get(key)


def test_txn_sends_conditions_and_both_lists(open_client: Open, serve: Serve) -> None:
    results = [
        kv_pb2.OperationResult(put=kv_pb2.PutResponse(version=7)),
        kv_pb2.OperationResult(delete=kv_pb2.DeleteResponse(deleted=True)),
        kv_pb2.OperationResult(get=kv_pb2.GetResult(item=kv_pb2.Item(key="c", raw=b"", version=2))),
        kv_pb2.OperationResult(get=kv_pb2.GetResult()),
        kv_pb2.OperationResult(add=kv_pb2.AddResult(sum=-3, version=8)),
    ]
    server = serve(answer(kv_pb2.TxnResponse(succeeded=True, results=results)))
    done = open_client(server).txn(
        when=[absent("a"), exists("b"), has_version("c", 2), has_value("d", {"x": 1}), has_raw("e", b"\0")],
        do=[put("a", "me", ttl=30), delete("b"), get("c"), get("d"), add("e", -3)],
        otherwise=[put_raw("a", b"\1")],
    )
    sent = server.requests[0]
    assert [(each.key, each.WhichOneof("test")) for each in sent.conditions] == [
        ("a", "exists"),
        ("b", "exists"),
        ("c", "version"),
        ("d", "value"),
        ("e", "raw"),
    ]
    assert [each.exists for each in sent.conditions[:2]] == [False, True]
    assert sent.conditions[3].value == '{"x":1}'
    assert (sent.operations[0].put.value, sent.operations[0].put.ttl, sent.operations[4].add.by) == ('"me"', 30, -3)
    assert (sent.otherwise[0].put.raw, sent.otherwise[0].put.HasField("ttl")) == (b"\1", False)
    assert [result.version for result in done.results] == [7, None, None, None, 8]
    assert (done.results[1].deleted, done.results[2].entry.raw, done.results[3].entry) == (True, b"", None)
    assert done.results[4].sum == -3


def test_txn_result_is_true_if_conditions_held(open_client: Open, serve: Serve) -> None:
    client = open_client(serve(answer(DONE), answer(REFUSED)))
    won, lost = client.txn(do=[add("a")]), client.txn(when=[absent("a")], do=[add("a")])
    assert (bool(won), bool(lost), lost.failed_conditions) == (True, False, (0,))


def test_txn_without_answer_is_repeated_as_it_was(open_client: Open, serve: Serve) -> None:
    server = serve(refuse("UNAVAILABLE"), refuse("DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN"), answer(DONE))
    client = open_client(server)
    assert client.txn(do=[add("a")])
    client.txn(do=[add("a")])
    client.txn(do=[add("a")], request_id="mine")
    first, second, third, other, named = server.requests
    assert first == second == third
    assert (len(first.request_id), named.request_id) == (32, "mine")
    assert first.request_id != other.request_id


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: add("a", 1.5), "by must be int, not float"),  # type: ignore[arg-type]
        (lambda: add("a", 2**63), "by is 9223372036854775808; it must be from"),
        (lambda: has_version("a", None), "version is None; .*if_unchanged"),  # type: ignore[arg-type]
        (lambda: put("a", 1, ttl=-1), "ttl is -1; it must be from 0"),
        (lambda: absent(b"a"), "key must be str, not bytes"),  # type: ignore[arg-type]
    ],
)
def test_condition_with_a_wrong_argument_names_it(make: Callable[[], object], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        make()


def test_txn_with_a_wrong_argument_names_it(open_client: Open, serve: Serve) -> None:
    client = open_client(serve(answer(DONE)))
    with pytest.raises(TypeError, match=r"do\[0\] must be Operation, not Condition"):
        client.txn(do=[absent("a")])
    with pytest.raises(TypeError, match="when must be an iterable of Condition, not Condition"):
        client.txn(when=absent("a"), do=[add("a")])


def test_function_runs_again_when_a_key_has_changed(open_client: Open, serve: Serve) -> None:
    server = serve(store(REFUSED, REFUSED, DONE))

    async def move(t: Any) -> int:
        found = await t.get("a")
        assert await t.get("none") is None
        t.put("a", found.json() + 1, ttl=9)
        t.delete("b")
        return int(found.version)

    assert transact(open_client(server), move) == 3
    sent = transactions(server)
    assert [[(each.key, each.version) for each in request.conditions] for request in sent] == [
        [("a", version), ("none", 0)] for version in (1, 2, 3)
    ]
    assert [str(each) for each in sent[0].operations] == [str(put("a", 2, ttl=9).message), str(delete("b"))]
    assert len({request.request_id for request in sent}) == 3


def test_function_sees_its_own_writes(open_client: Open, serve: Serve) -> None:
    server = serve(store(DONE))

    async def look(t: Any) -> list[Any]:
        t.put("a", {"x": 1}, ttl=9)
        t.put_raw("b", b"")
        t.put("c", 1)
        t.delete("c")
        a, b, c = await t.get("a"), await t.get("b"), await t.get("c")
        first, again = await t.get("d"), await t.get("d")
        return [a.json(), a.version, a.ttl, b.raw, b.text, c, first is again]

    assert transact(open_client(server), look) == [{"x": 1}, 0, 9, b"", None, None, True]
    assert [request.key for request in server.requests[:-1]] == ["d"]


def test_function_that_raises_writes_nothing(open_client: Open, serve: Serve) -> None:
    server = serve(store(DONE))

    async def give_up(t: Any) -> None:
        t.put("b", await t.get("a"))

    async def refuse_it(t: Any) -> None:
        t.put("b", (await t.get("a")).json())
        raise LookupError("no money")

    with pytest.raises(TypeError, match="value cannot be written as JSON"):
        transact(open_client(server), give_up)
    with pytest.raises(LookupError, match="no money"):
        transact(open_client(server), refuse_it)
    assert transactions(server) == []


def test_function_that_saw_half_a_change_may_raise(open_client: Open, serve: Serve) -> None:
    server = serve(store(REFUSED, DONE))
    runs = []

    async def audit(t: Any) -> None:
        runs.append((await t.get("a"), await t.get("b")))
        t.put("c", 1)
        raise LookupError(f"run {len(runs)}")

    with pytest.raises(LookupError, match="run 2"):
        transact(open_client(server), audit)
    assert [len(request.operations) for request in transactions(server)] == [0, 0]


def test_read_that_failed_ends_the_transaction(open_client: Open, serve: Serve) -> None:
    server = serve(store(DONE))

    async def overwrite(t: Any) -> None:
        with suppress(KvError):
            await t.get("broken")
        t.put("broken", 0)

    async def explain(t: Any) -> None:
        await t.get("a")
        try:
            await t.get("broken")
        except KvError as error:
            raise LookupError("no account") from error

    with pytest.raises(Corruption):
        transact(open_client(server), overwrite)
    with pytest.raises(LookupError, match="no account"):
        transact(open_client(server), explain)
    assert transactions(server) == []


@pytest.mark.usefixtures("no_waits")
@pytest.mark.parametrize(
    ("failure", "kind"),
    [
        (refuse("UNAVAILABLE"), OutcomeUnknown),
        (refuse("INVALID_ARGUMENT", "INVALID_VALUE"), InvalidArgument),
        (refuse("FAILED_PRECONDITION", "SEVERAL_SHARDS"), KvError),
    ],
)
def test_failed_transaction_does_not_run_again(open_client: Open, serve: Serve, failure: Any, kind: Any) -> None:
    runs = []

    async def count(t: Any) -> None:
        runs.append(await t.get("a"))
        t.put("a", 1)

    with pytest.raises(kind):
        transact(open_client(serve(store(failure))), count, timeout=30)
    assert len(runs) == 1


def test_single_read_needs_no_transaction(open_client: Open, serve: Serve) -> None:
    server = serve(store(DONE))

    async def look(t: Any) -> Any:
        return (await t.get("a")).json()

    assert transact(open_client(server), look) == 1
    assert transactions(server) == []


def test_key_that_always_changes_ends_at_the_deadline() -> None:
    now = 100.0
    runs = Runs(5, clock=lambda: now, jitter=lambda: 1.0)
    now += 4.9
    assert runs.time_left() == pytest.approx(0.1)
    assert runs.wait() == 0.0
    now += 0.1
    with pytest.raises(VersionMismatch, match="kept conflicting") as caught:
        runs.wait()
    assert caught.value.reason == "VERSION_MISMATCH"
    with pytest.raises(DeadlineExceeded, match="nothing was written"):
        runs.time_left()


def test_wait_before_the_next_run_doubles_up_to_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore._transact.WAIT_FIRST_SECONDS", 0.125)
    runs = Runs(100, jitter=lambda: 1.0)
    assert [runs.wait() for _ in range(4)] == [0.125, 0.25, WAIT_MAX_SECONDS, WAIT_MAX_SECONDS]


@pytest.mark.parametrize(("ttl", "seconds"), [(1.5, 2), (timedelta(microseconds=1), 1), (timedelta(days=1), 86_400)])
def test_ttl_is_rounded_up(ttl: float | timedelta, seconds: int) -> None:
    assert put("a", 1, ttl=ttl).message.put.ttl == seconds


def test_adds_are_summed_and_read_nothing(open_client: Open, endpoints: str, key: str) -> None:
    async def pay(t: Any) -> None:
        for by, pointer in (5, "/balance"), (1, "/payments"), (2, "/balance"):
            t.add(key + "account", by, pointer=pointer)
        t.add(key + "total", 3, ttl=600)
        t.add(key + "total", 4)
        t.add(key + "replaced")
        t.put(key + "replaced", "put")
        kv_elsewhere.txn(do=[add(key + "account", 100, pointer="/balance")])

    kv = open_client(endpoints)
    with Client(endpoints) as kv_elsewhere:
        transact(kv, pay)
    account, replaced, total = kv.range(prefix=key)
    assert (account.json(), replaced.json(), total.json()) == ({"balance": 107, "payments": 1}, "put", 7)
    assert total.ttl is not None


def test_add_rejects_what_needs_the_sum(open_client: Open, serve: Serve) -> None:
    async def misuse(t: Any) -> None:
        t.add("a", 2**63 - 1)
        t.delete("b")
        with pytest.raises(ValueError, match="after an add"):
            await t.get("a")
        with pytest.raises(ValueError, match="after its put or delete"):
            t.add("b")
        with pytest.raises(ValueError, match="with and without a pointer"):
            t.add("a", pointer="/n")
        with pytest.raises(ValueError, match="the sum of by is"):
            t.add("a")

    transact(open_client(serve(store(DONE))), misuse)


def test_contention_names_the_keys(open_client: Open, serve: Serve) -> None:
    conflicts = [kv_pb2.TxnResponse(failed_conditions=failed) for failed in ([0, 2], [2])]
    respond = store(*conflicts)

    def time_out_in_the_third_run(request: Any, context: Any) -> Any:
        is_third = len(transactions(server)) == 2 and isinstance(request, kv_pb2.GetRequest)
        return (refuse("DEADLINE_EXCEEDED", "DEADLINE_EXCEEDED") if is_third else respond)(request, context)

    async def read_all(t: Any) -> None:
        for key in "abc":
            await t.get(key)

    server = serve(time_out_in_the_third_run)
    with pytest.raises(VersionMismatch, match="writers of 'c', 'a' until") as raised:
        transact(open_client(server), read_all)
    assert raised.value.metadata == {"key": "c"}


def test_put_updates_a_key_that_was_read(open_client: Open, endpoints: str, key: str) -> None:
    async def update(t: Any) -> None:
        for name in "abc":
            person = (await t.get(key + name)).decode(Person)
            if name == "c":
                t.delete(key + name)
            t.put(key + name, replace(person, age=2))
            if name == "b":
                await t.get(key + name)
            t.put(key + name, replace(person, age=3))

    kv = open_client(endpoints)
    kv.batch_put({key + name: {"name": name, "age": 1, "email": "x"} for name in "abc"})
    transact(kv, update)
    assert [(it.json()["age"], it.json().get("email")) for it in kv.range(prefix=key)] == [
        (3, "x"),
        (3, "x"),
        (3, None),
    ]

"""The cases of clients/conformance, each through `Client`, `AsyncClient` and the sessions of both."""

import asyncio
import base64
import json
import os
import re
import secrets
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import client_steps
import pytest
import queue_steps
from client_steps import settled

import kvstore
from kvstore import AsyncClient, Client, Entry, KvError, OperationResult
from kvstore.v1 import kv_pb2

FOLDER = Path(__file__).parents[2] / "conformance"
PIPELINING = os.environ.get("CONFORMANCE_PIPELINING")
EPOCH = datetime.fromtimestamp(0, UTC)
MILLISECOND = timedelta(milliseconds=1)
COMPARISONS: dict[str, kvstore.Comparison] = {
    "equal": "==",
    "not_equal": "!=",
    "less": "<",
    "less_or_equal": "<=",
    "greater": ">",
    "greater_or_equal": ">=",
}
CASES = {
    f"{file.stem}-{case['name']}": case
    for file in sorted(FOLDER.glob("*.json"))
    for case in json.loads(file.read_text("utf-8"))
    if "python" in case.get("clients", ["python"])
}


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> str:
    """The cluster in KVSTORE_ENDPOINTS, which tests/system/clients/cluster.py sets, or else a test server."""
    return os.environ.get("KVSTORE_ENDPOINTS") or request.getfixturevalue("endpoints")


@pytest.mark.parametrize("way", ["Client", "AsyncClient", "Client.session", "AsyncClient.session"])
@pytest.mark.parametrize("case", CASES.values(), ids=CASES.keys())
def test_case(case: dict[str, Any], way: str, cluster: str) -> None:
    asyncio.run(run(case, way, cluster))


@asynccontextmanager
async def concurrent_gets(client: Client | AsyncClient) -> AsyncIterator[None]:
    """Keeps gets in flight, with which the calls of a case can share messages."""
    stopped = threading.Event()

    def block() -> None:
        while not stopped.is_set():
            client.get("absent")

    async def wait() -> None:
        while not stopped.is_set():
            await client.get("absent")

    await settled(client.delete("absent"))
    with ThreadPoolExecutor(12) as pool:
        loop = asyncio.get_running_loop()
        is_async = isinstance(client, AsyncClient)
        readers = asyncio.gather(*(wait() if is_async else loop.run_in_executor(pool, block) for _ in range(12)))
        try:
            yield
        finally:
            stopped.set()
            await readers


async def run(case: dict[str, Any], way: str, endpoints: str) -> None:
    async with AsyncExitStack() as stack:
        client: Any
        if way.startswith("Async"):
            client = await stack.enter_async_context(AsyncClient(endpoints, pipeline=PIPELINING != "off"))
        else:
            client = stack.enter_context(Client(endpoints, pipeline=PIPELINING != "off"))
        if PIPELINING is not None:
            await stack.enter_async_context(concurrent_gets(client))
        # Operations that a session does not have go through its client.
        keys = client
        if way == "Client.session":
            keys = stack.enter_context(client.session())
        elif way == "AsyncClient.session":
            keys = await stack.enter_async_context(client.session())

        kept: dict[str, Any] = {}
        prefix = "p" + secrets.token_hex(8)
        for number, step in enumerate(case["steps"], 1):
            arguments = resolve(expand(step, prefix), kept)
            want, error = arguments.pop("expect", {}), arguments.pop("error", None)
            metadata = error.pop("has_metadata", ()) if error else ()
            where = f"step {number}, {json.dumps(step)[:300]}"
            try:
                result = await perform(client, keys, arguments)
            except KvError as failure:
                assert {"code": failure.code, "reason": failure.reason} == error, f"{where}: {failure}"
                assert all(failure.metadata.get(name) for name in metadata), f"{where}: {failure.metadata}"
            else:
                assert error is None, f"{where}: got {result!r:.300}"
                compare(want, result, kept, where)


async def perform(client: Any, keys: Any, arguments: dict[str, Any]) -> dict[str, Any]:
    """Returns the result of a step, using the suite's field names."""
    op = arguments.pop("op")
    if "filter" in arguments:
        arguments["filter"] = [filter_test(each) for each in arguments["filter"]]
    match op:
        case "put" if "raw_base64" in arguments:
            raw = base64.b64decode(arguments.pop("raw_base64"))
            return {"version": await settled(keys.put_raw(arguments.pop("key"), raw, **arguments))}
        case "put":
            put = keys.put_text(arguments.pop("key"), arguments.pop("value"), **arguments)
            return {"version": await settled(put)}
        case "get":
            found = await settled(keys.get(**arguments))
            return {"missing": True} if found is None else fields(found)
        case "delete":
            return {"deleted": await settled(keys.delete(**arguments))}
        case "delete_range":
            return {"deleted": await settled(client.delete_range(**arguments))}
        case "batch_put":
            return {"count": await settled(keys.batch_put_text(arguments.pop("entries"), **arguments))}
        case "batch_get":
            return listed(await settled(keys.batch_get(**arguments)))
        case "touch":
            return {"version": await settled(keys.touch(**{"ttl": None, **arguments}))}
        case "patch":
            return {"version": await settled(patch(keys, **arguments))}
        case "range" if "delimiter" in arguments:
            items = await collect(client.list_folder(**arguments))
            prefixes = [item for item in items if isinstance(item, str)]
            return {**listed([item for item in items if isinstance(item, Entry)]), "prefixes": prefixes}
        case "range" | "scan" | "query":
            return listed(await collect(getattr(client, op)(**arguments)))
        case "count" | "query_count":
            return {"count": await settled(getattr(client, op)(**arguments))}
        case "aggregate":
            return {"groups": [group_result(group) for group in await settled(client.aggregate(**arguments))]}
        case "explain" | "create_index":
            return asdict(await settled(getattr(client, op)(**arguments)))
        case "list_indexes":
            indexes = await settled(client.list_indexes())
            return next((asdict(index) for index in indexes if index.name == arguments["name"]), {"missing": True})
        case "drop_index":
            return {"dropped": await settled(client.drop_index(**arguments))}
        case "grant_lease":
            return {"id": await settled(keys.grant_lease(**arguments))}
        case "renew_leases":
            return {"ended": await settled(keys.renew_leases(**arguments))}
        case "revoke_lease":
            return {"revoked": await settled(keys.revoke_lease(**arguments))}
        case "get_lease":
            lease = await settled(keys.get_lease(**arguments))
            return {"missing": True} if lease is None else asdict(lease)
        case "list_leases":
            wanted = arguments.pop("id")
            leases = await collect(client.list_leases(**arguments))
            return next((asdict(lease) for lease in leases if lease.id == wanted), {"missing": True})
        case "txn":
            when = [condition(each) for each in arguments.pop("when", ())]
            lists = {name: [operation(each) for each in arguments.pop(name, ())] for name in ("do", "otherwise")}
            done = await settled(client.txn(when=when, **lists, **arguments))
            results = [operation_result(result) for result in done.results]
            return {"succeeded": bool(done), "failed_conditions": list(done.failed_conditions), "results": results}
        case "transact":
            await raise_together(client, **arguments)
            return {}
        case "misuse_transaction":
            return await client_steps.misuse_transaction(client, **arguments)
        case "put_lossy" | "increment_if_unchanged":
            return await getattr(client_steps, op)(keys, **arguments)
        case "read_typed":
            return await client_steps.read_typed(client, keys, **arguments)
        case _ if op in queue_steps.STEPS:
            return await queue_steps.perform(client, op, arguments)
        case "stats":
            stats = await settled(client.stats())
            return {name: getattr(stats, name) for name in ("keys", "bytes", "uptime_seconds")}
    return await perform_history(client, op, arguments)


async def perform_history(client: Any, op: str, arguments: dict[str, Any]) -> dict[str, Any]:
    at = EPOCH + arguments.pop("time_ms", 0) * MILLISECOND
    match op:
        case "enable_history":
            return policy_result(await settled(client.enable_history(**arguments)))
        case "disable_history":
            return {"disabled": await settled(client.disable_history(**arguments))}
        case "list_policies":
            policies = map(policy_result, await settled(client.history_policies()))
            return next((each for each in policies if each["prefix"] == arguments["prefix"]), {"missing": True})
        case "list_versions":
            versions = await collect((client.history if "key" in arguments else client.history_prefix)(**arguments))
            return {"items": list(map(version_result, versions)), "count": len(versions)}
        case "get_version":
            version = await settled(client.get_version(**arguments))
            return {"missing": True} if version is None else version_result(version)
        case "get_at":
            found = await settled(client.get_at(at=at, **arguments))
            return {"missing": True} if found is None else fields(found)
        case "range_at":
            return listed(await collect(client.range_at(at=at, **arguments)))
        case "rollback":
            return {"version": await settled(client.rollback(**arguments))}
        case "rollback_prefix":
            plan = await settled(client.plan_rollback(arguments.pop("prefix"), at))
            steps = [asdict(step) | {"ttl": step.ttl or None} for page in plan.pages for step in page]
            is_dry_run = arguments.pop("dry_run", False)
            restored = None if is_dry_run else await settled(client.apply_rollback(plan, **arguments))
            return asdict(plan) | {"steps": steps, "restored": restored}
        case "purge_history":
            purge = client.purge_history if "key" in arguments else client.purge_history_prefix
            return {"purged": await settled(purge(**arguments))}
    raise AssertionError(f"operation {op!r} is not one of the suite's")


def unix_ms(time: datetime | None) -> int | None:
    return None if time is None else (time - EPOCH) // MILLISECOND


def policy_result(policy: kvstore.HistoryPolicy) -> dict[str, Any]:
    times = {f"{name}_ms": unix_ms(getattr(policy, name)) for name in ("earliest", "consistent_since", "grace_until")}
    return asdict(policy) | times | {"pattern": policy.pattern or None, "keep": int(policy.keep.total_seconds())}


def version_result(version: kvstore.KeyVersion) -> dict[str, Any]:
    stored = {} if version.entry is None else fields(version.entry)
    return asdict(version) | stored | {"deleted": version.entry is None, "time_ms": unix_ms(version.time)}


async def collect(items: Any) -> list[Any]:
    return [item async for item in items] if hasattr(items, "__aiter__") else list(items)


def patch(target: Any, key: str, merge: str | None = None, json_patch: str | None = None, **options: Any) -> Any:
    if merge is not None:
        return target.merge_patch_text(key, merge, **options)
    return target.json_patch_text(key, json_patch, **options)


def filter_test(given: dict[str, Any]) -> kv_pb2.FieldTest | kv_pb2.MembershipTest:
    if "contains" in given:
        return kvstore.field_contains_text(given["pointer"], given["contains"])
    if "contains_any" in given:
        return kvstore.field_contains_any_text(given["pointer"], given["contains_any"])
    if "one_of" in given:
        return kvstore.field_one_of_text(given["pointer"], given["one_of"])
    return field_test(given)


def field_test(given: dict[str, Any]) -> kv_pb2.FieldTest:
    if "exists" in given:
        return kvstore.field_exists(**given)
    (name,) = given.keys() - {"pointer"}
    return kvstore.field_text(given["pointer"], COMPARISONS[name], given[name])


def condition(given: dict[str, Any]) -> kv_pb2.Condition:
    match given:
        case {"key": key, "exists": there}:
            return kvstore.exists(key) if there else kvstore.absent(key)
        case {"key": key, "field": test}:
            return kvstore.has_field(key, field_test(test))
        case {"key": key, "lease": lease}:
            return kvstore.has_lease(key, lease)
        case {"key": key, "version": version}:
            return kvstore.has_version(key, version)
        case {"key": key, "value": text}:
            return kvstore.has_text(key, text)
    return kvstore.has_raw(given["key"], base64.b64decode(given["raw_base64"]))


def operation(given: dict[str, Any]) -> Any:
    match given.pop("op"):
        case "put" if "raw_base64" in given:
            return kvstore.put_raw(raw=base64.b64decode(given.pop("raw_base64")), **given)
        case "put":
            return kvstore.put_text(text=given.pop("value"), **given)
        case "enqueue":
            return kvstore.enqueue_text(text=given.pop("value"), **given)
        case "touch":
            return kvstore.touch(given["key"], given.get("ttl"))
        case "patch":
            return patch(kvstore, **given)
        case op:
            return getattr(kvstore, op)(**given)


def group_result(group: kvstore.AggregateGroup) -> dict[str, Any]:
    def text(total: Decimal | str | None) -> str | None:
        if total is None:
            return None
        return str(total) if isinstance(total, Decimal) else json.dumps(total)

    totals = {
        pointer: {
            "count": each.count,
            "skipped": each.skipped,
            "sum": text(each.sum),
            "minimum": text(each.min),
            "maximum": text(each.max),
            "average": text(each.average),
        }
        for pointer, each in group.fields.items()
    }
    return {"value": group.text, "count": group.count, "fields": totals}


def operation_result(result: OperationResult) -> dict[str, Any]:
    if result.entry is not None:
        return fields(result.entry)
    if result == OperationResult():
        return {"missing": True}
    return {"version": result.version, "deleted": result.deleted, "sum": result.sum, "id": result.job_id}


async def raise_together(client: Any, key: str, callers: int, times: int) -> None:
    """Increments `key` from concurrent clients, `times` times each."""

    def count(t: kvstore.Transaction) -> None:
        found = t.get(key)
        t.put(key, found.json() + 1 if found else 1)

    async def count_async(t: kvstore.AsyncTransaction) -> None:
        found = await t.get(key)
        t.put(key, found.json() + 1 if found else 1)

    async def call() -> None:
        for _ in range(times):
            if isinstance(client, AsyncClient):
                await client.transact(count_async, timeout=30)
            else:
                await asyncio.to_thread(client.transact, count, timeout=30)

    await asyncio.gather(*(call() for _ in range(callers)))


def fields(entry: Entry) -> dict[str, Any]:
    raw = None if entry.raw is None else base64.b64encode(entry.raw).decode()
    return {
        "key": entry.key,
        "value": entry.text,
        "raw_base64": raw,
        "version": entry.version,
        "ttl": entry.ttl,
        "lease": entry.lease,
    }


def listed(entries: list[Entry]) -> dict[str, Any]:
    return {"items": [fields(entry) for entry in entries], "count": len(entries)}


def expand(value: Any, prefix: str) -> Any:
    """Substitutes $P, $REPEAT and $ENTRIES in `value`."""
    if isinstance(value, dict):
        return {expand(name, prefix): expand(each, prefix) for name, each in value.items()}
    if isinstance(value, list):
        return [expand(each, prefix) for each in value]
    if not isinstance(value, str):
        return value
    value = value.replace("$P", prefix)
    if repeat := re.fullmatch(r"\$REPEAT\((.*),(\d+)\)", value, re.DOTALL):
        return repeat[1] * int(repeat[2])
    if entries := re.fullmatch(r"\$ENTRIES\(([^,]*),(\d+),(.*)\)", value, re.DOTALL):
        return {f"{entries[1]}{number:06}": entries[3] for number in range(int(entries[2]))}
    return value


def resolve(value: Any, kept: dict[str, Any]) -> Any:
    """Substitutes saved values in `value`."""
    if isinstance(value, dict):
        return kept[value["saved"]] if "saved" in value else {name: resolve(each, kept) for name, each in value.items()}
    return [resolve(each, kept) for each in value] if isinstance(value, list) else value


def compare(want: Any, got: Any, kept: dict[str, Any], where: str) -> None:
    """Asserts that `got` matches `want`."""
    if isinstance(want, dict) and isinstance(got, dict):
        for name, each in want.items():
            compare(each, got.get(name), kept, f"{where}: {name}")
    elif isinstance(want, list):
        assert len(want) == len(got), where
        for index, each in enumerate(want):
            compare(each, got[index], kept, f"{where}[{index}]")
    elif isinstance(want, dict):
        assert got is not None, where
        for rule, operand in want.items():
            match rule:
                case "save":
                    kept[operand] = got
                case "same":
                    assert got == kept[operand], where
                case "not":
                    assert got != kept[operand], where
                case "above":
                    assert got > kept[operand], where
                case "min":
                    assert got >= operand, where
                case "max":
                    assert got <= operand, where
                case _:
                    pytest.fail(f"{where}: rule {rule!r} is not one of the suite's")
    else:
        assert (type(got), got) == (type(want), want), where

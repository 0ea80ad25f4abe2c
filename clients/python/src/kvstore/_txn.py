"""The conditions, operations and results of the server's Txn call."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import cast

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._entry import Entry, entry, merged_text
from kvstore._jobs import Job
from kvstore._operations import Operation, new_request_id, version_read
from kvstore.v1 import kv_pb2


@dataclass(frozen=True, slots=True)
class OperationResult:
    """The result of one operation of a transaction. Only the fields of its kind are set."""

    #: The key's version afterwards, for a put, add, patch or touch.
    version: int | None = None
    #: Whether the key existed, for `delete`.
    deleted: bool | None = None
    #: The key as it was before the transaction, for `get`; `None` when it was missing.
    entry: Entry | None = None
    #: The new value, for `add`.
    sum: int | None = None
    #: The id of the new job, for `enqueue`.
    job_id: str | None = None


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The outcome of a transaction. It is truthy if all conditions held."""

    #: True if all conditions held and `do` ran; false if `otherwise` ran.
    succeeded: bool
    #: The positions of the conditions that did not hold.
    failed_conditions: tuple[int, ...]
    #: The results of the operations that were done, in their order.
    results: tuple[OperationResult, ...]

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class Unchanged:
    """The condition of `unchanged`, whose entry a put of the same key updates."""

    message: kv_pb2.Condition
    entry: Entry | None


@dataclass(frozen=True, slots=True)
class Put:
    """The operation of `put`. An update needs the type of its value."""

    message: kv_pb2.Operation
    value: object


# `unchanged` and `put` return these unions, so that a type checker infers them for a mixed list.
type TxnCondition = kv_pb2.Condition | Unchanged
type TxnOperation = kv_pb2.Operation | Put


def absent(key: str) -> kv_pb2.Condition:
    """Holds if the key is missing."""
    return kv_pb2.Condition(key=arguments.text("key", key), exists=False)


def exists(key: str) -> kv_pb2.Condition:
    """Holds if the key exists."""
    return kv_pb2.Condition(key=arguments.text("key", key), exists=True)


def has_version(key: str, version: int) -> kv_pb2.Condition:
    """Holds if the key has this version; 0 means that the key does not exist."""
    if cast(object, version) is None:
        raise TypeError(
            "version is None; use unchanged(key, entry), the condition of if_unchanged, for the result of a get"
        )
    checked = arguments.number("version", version, 0, arguments.U64_MAX)
    return kv_pb2.Condition(key=arguments.text("key", key), version=checked)


def unchanged(key: str, entry: Entry | None) -> TxnCondition:
    """Holds if the key is as a `get` returned it: it has the entry's version, or is still missing.

    A `put` of the key then keeps the members that the type of the entry's read does not know, as with `if_unchanged`.
    """
    return Unchanged(has_version(key, version_read("entry", key, entry)), entry)


def has_value(key: str, value: object) -> kv_pb2.Condition:
    """Holds if the stored text equals this client's JSON encoding of `value`, byte for byte."""
    return kv_pb2.Condition(key=arguments.text("key", key), value=arguments.json_text("value", value))


def has_text(key: str, text: str) -> kv_pb2.Condition:
    """Holds if the key has this JSON text, byte for byte."""
    return kv_pb2.Condition(key=arguments.text("key", key), value=arguments.text("text", text))


def has_raw(key: str, raw: bytes) -> kv_pb2.Condition:
    """Holds if the key has these bytes."""
    return kv_pb2.Condition(key=arguments.text("key", key), raw=arguments.raw_bytes("raw", raw))


def has_field(key: str, test: kv_pb2.FieldTest) -> kv_pb2.Condition:
    """Holds if the key's document passes a test such as `field("/stock", ">", 0)`."""
    if not isinstance(test, kv_pb2.FieldTest):
        raise arguments.wrong_type("test", "FieldTest", test)
    return kv_pb2.Condition(key=arguments.text("key", key), field=test)


def has_lease(key: str, lease: int) -> kv_pb2.Condition:
    """Holds if the key is attached to the lease with this id."""
    return kv_pb2.Condition(key=arguments.text("key", key), lease=arguments.lease_id("lease", lease))


def put(
    key: str, value: object, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
) -> TxnOperation:
    """Stores any JSON-serializable value, like `Client.put`."""
    return Put(put_text(key, arguments.json_text("value", value), ttl=ttl, keep_ttl=keep_ttl, lease=lease), value)


def put_text(
    key: str, text: str, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
) -> kv_pb2.Operation:
    """Stores already encoded JSON text byte for byte."""
    expiry = arguments.expiry(ttl, keep_ttl, lease)
    return kv_pb2.Operation(
        put=kv_pb2.PutOperation(key=arguments.text("key", key), value=arguments.text("text", text), **expiry)
    )


def put_raw(
    key: str, raw: bytes, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
) -> kv_pb2.Operation:
    """Stores any bytes."""
    expiry = arguments.expiry(ttl, keep_ttl, lease)
    return kv_pb2.Operation(
        put=kv_pb2.PutOperation(key=arguments.text("key", key), raw=arguments.raw_bytes("raw", raw), **expiry)
    )


def touch(key: str, ttl: Ttl | None) -> kv_pb2.Operation:
    """Sets or removes a key's TTL, like `Client.touch`. A missing key fails the transaction."""
    return kv_pb2.Operation(touch=kv_pb2.TouchOperation(key=arguments.text("key", key), ttl=arguments.ttl(ttl)))


def merge_patch(key: str, patch: object, *, create: bool = False) -> kv_pb2.Operation:
    """Applies a JSON Merge Patch (RFC 7396), like `Client.merge_patch`."""
    return merge_patch_text(key, arguments.json_text("patch", patch), create=create)


def merge_patch_text(key: str, text: str, *, create: bool = False) -> kv_pb2.Operation:
    """Like `merge_patch`, but takes already encoded JSON text."""
    patch = kv_pb2.PatchOperation(
        key=arguments.text("key", key), merge=arguments.text("text", text), create=arguments.flag("create", create)
    )
    return kv_pb2.Operation(patch=patch)


def json_patch(key: str, patch: Sequence[Mapping[str, object]], *, create: bool = False) -> kv_pb2.Operation:
    """Applies a JSON Patch (RFC 6902), like `Client.json_patch`."""
    return json_patch_text(key, arguments.json_text("patch", patch), create=create)


def json_patch_text(key: str, text: str, *, create: bool = False) -> kv_pb2.Operation:
    """Like `json_patch`, but takes already encoded JSON text."""
    patch = kv_pb2.PatchOperation(
        key=arguments.text("key", key), json_patch=arguments.text("text", text), create=arguments.flag("create", create)
    )
    return kv_pb2.Operation(patch=patch)


def get(key: str) -> kv_pb2.Operation:
    """Reads a key as it was before the transaction."""
    return kv_pb2.Operation(get=kv_pb2.GetOperation(key=arguments.text("key", key)))


def delete(key: str) -> kv_pb2.Operation:
    """Deletes a key if it exists."""
    return kv_pb2.Operation(delete=kv_pb2.DeleteOperation(key=arguments.text("key", key)))


def add(key: str, by: int = 1, *, pointer: str | None = None, ttl: Ttl | None = None) -> kv_pb2.Operation:
    """Adds to a 64-bit integer. A missing key counts as 0, and an existing key keeps its TTL.

    pointer: add to the integer at this JSON Pointer. A missing key counts as `{}`, and a missing member as 0.
    ttl: the key's TTL if this operation creates the key.
    """
    checked = arguments.number("by", by, -(2**63), 2**63 - 1)
    return kv_pb2.Operation(
        add=kv_pb2.AddOperation(
            key=arguments.text("key", key),
            by=checked,
            pointer=arguments.optional_text("pointer", pointer),
            ttl=arguments.ttl(ttl),
        )
    )


def enqueue(
    queue: str,
    value: object,
    *,
    delay: Ttl | None = None,
    max_deliveries: int | None = None,
    backoff: Ttl | None = None,
) -> kv_pb2.Operation:
    """Adds a job to a queue, like `Client.enqueue`."""
    text = arguments.json_text("value", value)
    return enqueue_text(queue, text, delay=delay, max_deliveries=max_deliveries, backoff=backoff)


def enqueue_text(
    queue: str, text: str, *, delay: Ttl | None = None, max_deliveries: int | None = None, backoff: Ttl | None = None
) -> kv_pb2.Operation:
    """Like `enqueue`, but takes already encoded JSON text."""
    operation = kv_pb2.EnqueueOperation(
        queue=arguments.text("queue", queue),
        value=arguments.text("text", text),
        delay=arguments.ttl(delay, "delay") or 0,
        max_deliveries=arguments.whole("max_deliveries", max_deliveries),
        backoff=arguments.ttl(backoff, "backoff"),
    )
    return kv_pb2.Operation(enqueue=operation)


def finish(claim: Job | str) -> kv_pb2.Operation:
    """Removes a claimed job, given the job or its claim. If the claim has ended, the transaction raises `ClaimLost`.

    It is allowed only in `do`, and only if `otherwise` writes nothing.
    """
    return kv_pb2.Operation(finish=kv_pb2.FinishOperation(claim=claim_of(claim)))


def claim_of(given: object) -> str:
    """Validates a job or a claim, and returns the claim."""
    if not isinstance(given, (Job, str)):
        raise arguments.wrong_type("claim", "a Job or str", given)
    return arguments.text("claim", given.claim if isinstance(given, Job) else given)


def txn(
    when: Iterable[TxnCondition],
    do: Iterable[TxnOperation],
    otherwise: Iterable[TxnOperation] = (),
    request_id: str | None = None,
) -> Operation[TxnResult]:
    """Atomically checks conditions and runs operations on several keys."""
    conditions, entries = _messages("when", when, kv_pb2.Condition)
    operations, values = _messages("do", do, kv_pb2.Operation)
    request = kv_pb2.TxnRequest(
        conditions=conditions,
        operations=operations,
        otherwise=_messages("otherwise", otherwise, kv_pb2.Operation)[0],
        request_id=new_request_id(request_id),
    )

    read = {conditions[position].key: found for position, found in entries.items()}
    for position, value in values.items():
        written = request.operations[position].put
        if written.key in read:
            written.value = merged_text(value, written.value.encode(), read[written.key]).decode()
    return Operation("txn", request, _result, write=True, key=_some_key(request))


def _messages[M](name: str, given: object, kind: type[M]) -> tuple[list[M], dict[int, object]]:
    """Returns the messages of a list, and by position the entry of each `Unchanged` or the value of each `Put`."""
    sources: dict[int, object] = {}
    if isinstance(given, Iterable):
        given = list(given)
        for position, each in enumerate(given):
            if isinstance(each, (Unchanged, Put)):
                given[position], sources[position] = (
                    each.message,
                    each.entry if isinstance(each, Unchanged) else each.value,
                )
    return arguments.instances(name, given, kind), sources


def _some_key(request: kv_pb2.TxnRequest) -> str | None:
    """Returns one of the keys, by which the transaction is routed."""
    if request.conditions:
        return request.conditions[0].key
    for operation in request.operations or request.otherwise:
        # The server chooses the keys of jobs.
        if (kind := operation.WhichOneof("kind")) not in (None, "enqueue", "finish"):
            return str(getattr(operation, kind).key)
    return None


def _result(answer: kv_pb2.TxnResponse) -> TxnResult:
    return TxnResult(
        succeeded=answer.succeeded,
        failed_conditions=tuple(answer.failed_conditions),
        results=tuple(_operation_result(result) for result in answer.results),
    )


def _operation_result(result: kv_pb2.OperationResult) -> OperationResult:
    match result.WhichOneof("kind"):
        case "put" | "patch" | "touch" as kind:
            return OperationResult(version=getattr(result, kind).version)
        case "delete":
            return OperationResult(deleted=result.delete.deleted)
        case "add":
            return OperationResult(version=result.add.version, sum=result.add.sum)
        case "enqueue":
            return OperationResult(job_id=result.enqueue.id)
        case "finish":
            return OperationResult()
        case _:
            return OperationResult(entry=entry(result.get.item) if result.get.HasField("item") else None)

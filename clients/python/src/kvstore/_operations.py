"""Represents each operation as a value: its request and a function that decodes its response.

Clients and sessions only transport these values.
"""

import secrets
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cache
from typing import Any, Literal, Protocol

from google.protobuf.message import Message

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._entry import Entry, entry, partial_entry, text_to_put
from kvstore.v1 import kv_pb2

#: A consistency level. "linearizable" sees every write acknowledged before it began. "snapshot"
#: does too, and reads one point in time. "stale" reads from any replica. "lease" trusts
#: the leader lease, if the operator has enabled lease reads.
Consistency = Literal["linearizable", "snapshot", "stale", "lease"]

_CONSISTENCY = {
    "linearizable": kv_pb2.CONSISTENCY_LINEARIZABLE,
    "snapshot": kv_pb2.CONSISTENCY_SNAPSHOT,
    "stale": kv_pb2.CONSISTENCY_STALE,
    "lease": kv_pb2.CONSISTENCY_LEASE,
}

_STALE, _PINNED = _CONSISTENCY["stale"], (_CONSISTENCY["lease"], _CONSISTENCY["snapshot"])

#: The replicas of a shard that may receive a call's first attempt. See `Router.spreading`.
RoutePolicy = Literal["leader", "any-replica", "leader-unless-busy"]

#: The server's default for the `wait` of a long poll.
DEFAULT_WAIT_SECONDS = 30


class Unset(Enum):
    """The default of an argument for which `None` does not mean that it is absent."""

    UNSET = "unset"


UNSET = Unset.UNSET


def expected_version(key: str, if_version: int | Unset | None, if_unchanged: Entry | Unset | None) -> int | None:
    """Returns the version that a write requires, or `None` for an unconditional write."""
    if if_version is UNSET and if_unchanged is UNSET:
        return None
    if if_version is None:
        raise TypeError("if_version is None; pass the result of a get as if_unchanged, which also covers a missing key")
    if isinstance(if_unchanged, Unset):
        return None if isinstance(if_version, Unset) else if_version
    if not isinstance(if_version, Unset):
        raise ValueError("if_version and if_unchanged are both set; pass only one")
    return version_read("if_unchanged", key, if_unchanged)


def version_read(name: str, key: str, found: object) -> int:
    """Validates the result of reading `key`, and returns its version, which is 0 for a missing key."""
    if found is None:
        return 0
    if not isinstance(found, Entry):
        raise arguments.wrong_type(name, "an Entry or None", found)

    if found.key != key:
        raise ValueError(f"{name} belongs to key {found.key!r}; pass the result of reading {key!r}")
    if found.version == 0:
        raise ValueError(f"{name} is a transaction's own write, which has no version; read {key!r} again")
    return found.version


@dataclass(frozen=True, slots=True)
class ShardStats:
    """Statistics for one shard on the responding node."""

    shard: int
    keys: int
    bytes: int
    version: int
    writes: int
    reads: int
    exact: bool = False


@dataclass(frozen=True, slots=True)
class Stats:
    """Statistics of the responding node. `keys` and `bytes` are estimates unless `exact` is true."""

    node: str
    uptime_seconds: float
    keys: int
    bytes: int
    disk_bytes: int
    memory_bytes: int
    operations: Mapping[str, int]
    shards: tuple[ShardStats, ...]
    exact: bool = False


@dataclass(slots=True)  # Never modified, but a frozen instance takes several times as long to create.
class Operation[T]:
    """One call. `name` is the service method in snake_case."""

    name: str
    request: Message
    #: Decodes a response. It receives `None` after the error in `missing`.
    decode: Callable[[Any], T]
    write: bool = False
    #: The key by which the call is routed: any of its keys, or the lower bound of its range, so that a call within
    #: one key group reaches that group's shard. With `None`, the call goes to an endpoint.
    key: str | None = None
    policy: RoutePolicy = "leader-unless-busy"
    #: The reason, or the code of an error without a reason, that is a result and not a failure.
    missing: str | None = None
    #: True if the transport must assign the request id, which may then be sequenced.
    needs_id: bool = False
    #: For a long poll, the seconds for which the node may hold each attempt.
    wait: int | None = None

    def with_comment(self, comment: str | None) -> Operation[T]:
        """Adds a comment for the key history to a write's request, unless the comment is `None`."""
        if comment is None:
            return self

        request: Any = self.request
        request.comment = arguments.text("comment", comment)
        return self

    def with_if_exists(self, if_exists: bool) -> Operation[T]:
        """Makes a put conditional on the key's existence, if `if_exists` is true."""
        if if_exists is False:
            return self

        request: Any = self.request
        request.if_exists = arguments.flag("if_exists", if_exists)
        return self

    @property
    def method(self) -> str:
        """The method of the generated stub."""
        return _camel_case(self.name)


#: The call whose response header has the default lock TTL. The transport records that header.
GET_RING: Operation[None] = Operation("get_ring", kv_pb2.GetRingRequest(), lambda _: None)


@cache
def _camel_case(name: str) -> str:
    return name.title().replace("_", "")


class Pages[T](Protocol):
    """A cursor over the results of a paged call."""

    @property
    def finished(self) -> bool:
        """True after the last page."""

    def page(self) -> Operation[list[T]]:
        """Reads the next page, which may be empty although more pages follow."""


def put(
    key: str,
    value: object,
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
    lease: int | None = None,
    if_version: int | None = None,
    request_id: str | None = None,
    read: Entry | Unset | None = None,
) -> Operation[int]:
    """Stores one value as JSON, as an update if the key was `read`. The result is the new version."""
    return _put(
        key, {"value": text_to_put(value, read)}, arguments.expiry(ttl, keep_ttl, lease), if_version, request_id
    )


def put_text(
    key: str,
    text: str,
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
    lease: int | None = None,
    if_version: int | None = None,
    request_id: str | None = None,
) -> Operation[int]:
    """Stores already encoded JSON text. The result is the new version."""
    return _put(
        key, {"value": arguments.text("text", text)}, arguments.expiry(ttl, keep_ttl, lease), if_version, request_id
    )


def put_raw(
    key: str,
    raw: bytes,
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
    lease: int | None = None,
    if_version: int | None = None,
    request_id: str | None = None,
) -> Operation[int]:
    """Stores bytes. The result is the new version."""
    return _put(
        key, {"raw": arguments.raw_bytes("raw", raw)}, arguments.expiry(ttl, keep_ttl, lease), if_version, request_id
    )


def _put(
    key: str, content: dict[str, Any], expiry: dict[str, Any], if_version: int | None, request_id: str | None
) -> Operation[int]:
    # Setting only the fields that are present is faster than passing all of them to the constructor.
    request = kv_pb2.PutRequest(key=arguments.text("key", key), **content, **expiry)
    if if_version is not None:
        request.if_version = arguments.number("if_version", if_version, 0, arguments.U64_MAX)
    if request_id is not None:
        request.request_id = arguments.text("request_id", request_id)
    return Operation("put", request, _version, write=True, key=key, needs_id=request_id is None)


def _version(response: Any) -> int:
    return int(response.version)


def touch(key: str, ttl: Ttl | None, if_version: int | None, request_id: str | None) -> Operation[int]:
    """Sets or removes a key's TTL. The result is the unchanged version."""
    request = kv_pb2.TouchRequest(
        key=arguments.text("key", key),
        ttl=arguments.ttl(ttl),
        if_version=arguments.whole("if_version", if_version, arguments.U64_MAX),
        request_id=new_request_id(request_id),
    )
    return Operation("touch", request, _version, write=True, key=key)


def patch(
    key: str,
    kind: Literal["merge", "json_patch"],
    text: str,
    create: bool,
    if_version: int | None,
    request_id: str | None,
) -> Operation[int]:
    """Changes part of a document. The result is the new version."""
    request = kv_pb2.PatchRequest(
        key=arguments.text("key", key),
        create=arguments.flag("create", create),
        if_version=arguments.whole("if_version", if_version, arguments.U64_MAX),
        request_id=new_request_id(request_id),
    )
    setattr(request, kind, arguments.text("text", text))
    return Operation("patch", request, _version, write=True, key=key)


def get(key: str, consistency: Consistency, pointer: str | None = None) -> Operation[Entry | None]:
    """Reads one key, or one part of its document."""
    request = kv_pb2.GetRequest()
    request.key = arguments.text("key", key)
    request.consistency = _consistency(consistency)
    if pointer is not None:
        request.pointer = arguments.text("pointer", pointer)
    return _read("get", request, _partial_entry if pointer else _entry, key, missing="KEY_NOT_FOUND")


def _entry(answer: Any) -> Entry | None:
    return None if answer is None else entry(answer)


def _partial_entry(answer: Any) -> Entry | None:
    return None if answer is None else partial_entry(answer)


def _read[T](
    name: str,
    request: kv_pb2.GetRequest
    | kv_pb2.BatchGetRequest
    | kv_pb2.RangeRequest
    | kv_pb2.CountRequest
    | kv_pb2.QueryRequest
    | kv_pb2.AggregateRequest,
    decode: Callable[[Any], T],
    key: str | None,
    *,
    missing: str | None = None,
) -> Operation[T]:
    """Returns a read that is routed according to its consistency level."""
    consistency = request.consistency
    # The leader holds the lease, and one node holds a snapshot's view for all pages.
    policy: RoutePolicy = "leader" if consistency in _PINNED else "any-replica"
    return Operation(name, request, decode, False, None if consistency == _STALE else key, policy, missing)


def _lower_bound(
    request: kv_pb2.RangeRequest
    | kv_pb2.DeleteRangeRequest
    | kv_pb2.CountRequest
    | kv_pb2.QueryRequest
    | kv_pb2.AggregateRequest,
) -> str:
    """Returns the first possible key of a non-empty range."""
    return request.start_key if request.start_key.startswith(request.prefix) else request.prefix


def delete(key: str, *, if_version: int | None = None, request_id: str | None = None) -> Operation[bool]:
    """Deletes one key. The result is whether it existed."""
    request = kv_pb2.DeleteRequest(
        key=arguments.text("key", key),
        if_version=arguments.whole("if_version", if_version, arguments.U64_MAX),
        request_id=arguments.optional_text("request_id", request_id),
    )
    return Operation(
        "delete", request, lambda answer: bool(answer.deleted), write=True, key=key, needs_id=request_id is None
    )


def delete_range(
    prefix: str | None = None, start: str | None = None, end: str | None = None, all: bool = False
) -> Operation[int]:
    """Deletes a range. The result is the number of keys deleted."""
    request = kv_pb2.DeleteRangeRequest(
        start_key=arguments.optional_text("start", start) or "",
        end_key=arguments.optional_text("end", end) or "",
        prefix=arguments.optional_text("prefix", prefix),
        all=arguments.flag("all", all),
    )
    key = _lower_bound(request)
    # No request id is needed, because a retry only deletes the remaining keys. The call may need its whole deadline,
    # of which a follower would get only half.
    return Operation("delete_range", request, lambda answer: int(answer.deleted), write=True, key=key, policy="leader")


def batch_put(
    values: Mapping[str, object], *, ttl: Ttl | None = None, request_id: str | None = None, per_shard: bool = False
) -> Operation[int]:
    """Stores multiple values as JSON. The result is the number stored."""
    items = arguments.mapping("values", values)
    texts = {key: arguments.json_text(f"values[{key!r}]", value) for key, value in items}
    return _batch_put(texts, ttl, request_id, per_shard)


def batch_put_text(
    texts: Mapping[str, str], *, ttl: Ttl | None = None, request_id: str | None = None, per_shard: bool = False
) -> Operation[int]:
    """Stores multiple JSON texts. The result is the number stored."""
    items = arguments.mapping("texts", texts)
    checked = {key: arguments.text(f"texts[{key!r}]", value) for key, value in items}
    return _batch_put(checked, ttl, request_id, per_shard)


def _batch_put(entries: dict[str, str], ttl: Ttl | None, request_id: str | None, per_shard: bool) -> Operation[int]:
    request = kv_pb2.BatchPutRequest(
        entries=entries,
        ttl=arguments.ttl(ttl),
        request_id=new_request_id(request_id),
        per_shard=arguments.flag("per_shard", per_shard),
    )
    return Operation("batch_put", request, lambda answer: int(answer.count), write=True, key=next(iter(entries), None))


def batch_get(keys: Iterable[str], consistency: Consistency) -> Operation[list[Entry]]:
    """Reads many keys."""
    request = kv_pb2.BatchGetRequest(keys=arguments.texts("keys", keys), consistency=_consistency(consistency))
    key = next(iter(request.keys), None)
    return _read("batch_get", request, lambda answer: [entry(item) for item in answer.items], key)


def stats() -> Operation[Stats]:
    """Reads a node's statistics."""
    return Operation("stats", kv_pb2.StatsRequest(), _stats)


def _stats(answer: kv_pb2.StatsResponse) -> Stats:
    # Counts are sent as doubles, so that they are JSON numbers in REST.
    return Stats(
        node=answer.node,
        uptime_seconds=answer.uptime_seconds,
        keys=int(answer.keys),
        bytes=int(answer.bytes),
        disk_bytes=int(answer.disk_bytes),
        memory_bytes=int(answer.memory_bytes),
        operations={name: int(count) for name, count in answer.operations.items()},
        shards=tuple(
            ShardStats(s.shard, int(s.keys), int(s.bytes), int(s.version), int(s.writes), int(s.reads), s.exact)
            for s in answer.shards
        ),
        exact=answer.exact,
    )


def _consistency(name: Consistency) -> kv_pb2.Consistency.ValueType:
    if not isinstance(name, str):
        raise arguments.wrong_type("consistency", "str", name)
    if name not in _CONSISTENCY:
        raise ValueError(f"consistency {name!r} does not exist; use one of {', '.join(_CONSISTENCY)}")
    return _CONSISTENCY[name]


def new_request_id(given: str | None) -> str:
    """Returns the caller's request id, or else a random one."""
    # Generated once per call, so all attempts share the id and no other write has it.
    return secrets.token_hex(16) if given is None else arguments.text("request_id", given)

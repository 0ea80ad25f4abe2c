"""The operations and results for history policies and past versions."""

import logging
import math
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Literal

from kvstore import _arguments as arguments
from kvstore._entry import Entry, entry
from kvstore._operations import Operation
from kvstore.v1 import kv_pb2

#: What created a version. "existing" is a value from before the policy, and "unknown" an operation of a newer server.
HistoryOperation = Literal["unknown", "existing", "put", "patch", "add", "delete", "expire", "lease_end", "rollback"]

_OPERATIONS: dict[int, HistoryOperation] = {
    kv_pb2.HISTORY_OPERATION_EXISTING: "existing",
    kv_pb2.HISTORY_OPERATION_PUT: "put",
    kv_pb2.HISTORY_OPERATION_PATCH: "patch",
    kv_pb2.HISTORY_OPERATION_ADD: "add",
    kv_pb2.HISTORY_OPERATION_DELETE: "delete",
    kv_pb2.HISTORY_OPERATION_EXPIRE: "expire",
    kv_pb2.HISTORY_OPERATION_LEASE_END: "lease_end",
    kv_pb2.HISTORY_OPERATION_ROLLBACK: "rollback",
}

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryPolicy:
    """The limits and the state of the history of a prefix or a pattern."""

    #: The prefix of the covered keys, or the text of `pattern` if the policy has one.
    prefix: str
    #: The number of versions that each key keeps, including the newest.
    versions: int
    #: How long a version is kept after it was replaced or deleted.
    keep: timedelta
    #: True once the values that existed before the policy have been recorded.
    ready: bool
    #: The earliest time that `plan_rollback` accepts; `None` until the policy is ready.
    earliest: datetime | None
    #: The estimated size of one replica; `None` if it is unknown, or if the user may not see it.
    size_bytes: int | None
    #: The pattern of the covered keys. Empty if the policy has a prefix.
    pattern: str = ""
    #: The character that ends a segment of the pattern.
    delimiter: str = ""
    #: The time until which earlier, higher limits still apply; `None` outside a grace period.
    grace_until: datetime | None = None
    #: The earliest time that `get_at` and `range_at` accept; `None` until the policy is ready.
    consistent_since: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyVersion:
    """One change of a key."""

    key: str
    #: Orders the key's changes. A removal has a version too.
    version: int
    #: What the change stored, with the TTL that it had then; `None` if the change removed the key.
    entry: Entry | None
    operation: HistoryOperation
    #: The time of the change in UTC. All changes of a transaction have one time.
    time: datetime
    #: The authenticated user. Empty without authentication, and if no user made the change.
    user: str
    comment: str
    #: The version before this one, if the history has it.
    previous_version: int | None
    #: The version that a rollback of one key has restored.
    restored_version: int | None
    #: True for the oldest retained version, if earlier versions were trimmed or purged.
    truncated: bool
    #: The TTL in seconds that the last touch gave the value, or 0 if it made the value permanent; `None` if untouched.
    touched_ttl: int | None = None


def unix_ms(name: str, value: object) -> int:
    """Converts a time. A naive time is rejected, because it may be local or UTC."""
    if not isinstance(value, datetime):
        raise arguments.wrong_type(name, "a datetime", value)
    if value.utcoffset() is None:
        raise ValueError(f"{name} has no time zone; use datetime.now(timezone.utc), or astimezone() for a local time")
    if value < _EPOCH:
        raise ValueError(f"{name} is {value}; it must be in 1970 or later")

    return (value - _EPOCH) // _MILLISECOND


def policy_name(prefix: str | None, pattern: str | None) -> str:
    """Validates the choice of a policy, and returns the text of its `prefix` field."""
    if (prefix is None) == (pattern is None):
        raise TypeError('pass either a prefix or a pattern; prefix="" covers all keys')
    if pattern == "":
        raise ValueError("pattern is empty; it needs a wildcard, as in tenants/*/config/")

    return arguments.text("prefix", prefix) if pattern is None else arguments.text("pattern", pattern)


def enable(
    prefix: str | None,
    pattern: str | None,
    delimiter: str | None,
    versions: int | None,
    keep: int | timedelta | None,
    grace: int | timedelta | None,
) -> Operation[HistoryPolicy]:
    """Creates or changes a policy, which may not be ready yet."""
    name = policy_name(prefix, pattern)

    def decode(response: kv_pb2.EnableHistoryResponse) -> HistoryPolicy:
        if response.warning:
            logging.getLogger("kvstore").warning("history policy %r: %s", name, response.warning)
        return _policy(response.policy)

    request = kv_pb2.EnableHistoryRequest(
        prefix=prefix,
        pattern=pattern or "",
        delimiter=arguments.optional_text("delimiter", delimiter) or "",
        versions=arguments.whole("versions", versions),
        keep_seconds=_seconds("keep", keep),
        grace_seconds=_seconds("grace", grace) or 0,
    )
    return Operation("enable_history", request, decode, write=True)


def disable(prefix: str | None, pattern: str | None) -> Operation[bool]:
    """Removes a policy. The result is whether it existed."""
    policy_name(prefix, pattern)
    return Operation(
        "disable_history",
        kv_pb2.DisableHistoryRequest(prefix=prefix, pattern=pattern or ""),
        lambda response: bool(response.disabled),
        write=True,
    )


def policies() -> Operation[list[HistoryPolicy]]:
    """Lists the policies."""
    request = kv_pb2.ListHistoryPoliciesRequest()
    return Operation("list_history_policies", request, lambda response: list(map(_policy, response.policies)))


def get_version(key: str, version: int) -> Operation[KeyVersion | None]:
    """Reads one version of a key."""

    def decode(response: kv_pb2.GetVersionResponse | None) -> KeyVersion | None:
        return None if response is None else _key_version(response.version)

    request = kv_pb2.GetVersionRequest(
        key=arguments.text("key", key), version=arguments.number("version", version, 0, arguments.U64_MAX)
    )
    return Operation("get_version", request, decode, missing="KEY_NOT_FOUND")


def purge(key: str) -> Operation[int]:
    """Purges a key's history. The result is the number of deleted versions."""
    request = kv_pb2.PurgeHistoryRequest(key=arguments.text("key", key))
    return Operation("purge_history", request, lambda response: int(response.purged), write=True)


class PurgePages:
    """A cursor over the calls that purge a prefix."""

    def __init__(self, prefix: str, all: bool) -> None:
        self._request = kv_pb2.PurgeHistoryRequest(prefix=arguments.text("prefix", prefix))
        if not arguments.flag("all", all) and not prefix:
            raise ValueError("prefix is empty; set all=True to purge the history of every key")
        self.finished = False

    def page(self) -> Operation[int]:
        """Purges the next keys. The result is the number of deleted versions."""
        return Operation("purge_history", self._request, self._decode, write=True)

    def _decode(self, response: kv_pb2.PurgeHistoryResponse) -> int:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return response.purged


class VersionPages:
    """A cursor over the versions of a key or a prefix."""

    def __init__(
        self,
        kind: Literal["key", "prefix"],
        text: str,
        since: datetime | None,
        deleted_only: bool,
        omit_values: bool,
        page_size: int | None,
    ) -> None:
        self._request = kv_pb2.ListVersionsRequest(
            since_ms=None if since is None else unix_ms("since", since),
            deleted_only=arguments.flag("deleted_only", deleted_only),
            omit_values=arguments.flag("omit_values", omit_values),
            limit=arguments.whole("page_size", page_size),
        )
        setattr(self._request, kind, arguments.text(kind, text))
        self.finished = False

    def page(self) -> Operation[list[KeyVersion]]:
        """Reads the next page."""
        return Operation("list_versions", self._request, self._decode)

    def _decode(self, response: kv_pb2.ListVersionsResponse) -> list[KeyVersion]:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return list(map(_key_version, response.versions))


def _seconds(name: str, value: int | timedelta | None) -> int | None:
    return arguments.whole(name, math.ceil(value.total_seconds()) if isinstance(value, timedelta) else value)


def from_unix_ms(ms: int) -> datetime:
    """Converts a time of the server to UTC."""
    return _EPOCH + ms * _MILLISECOND


def _policy(message: kv_pb2.HistoryPolicy) -> HistoryPolicy:
    return HistoryPolicy(
        prefix=message.prefix,
        versions=message.versions,
        keep=timedelta(seconds=message.keep_seconds),
        ready=message.ready,
        earliest=from_unix_ms(message.earliest_ms) if message.HasField("earliest_ms") else None,
        size_bytes=message.size_bytes if message.HasField("size_bytes") else None,
        pattern=message.pattern,
        delimiter=message.delimiter,
        grace_until=from_unix_ms(message.grace_until_ms) if message.HasField("grace_until_ms") else None,
        consistent_since=from_unix_ms(message.consistent_since_ms) if message.HasField("consistent_since_ms") else None,
    )


def _key_version(message: kv_pb2.KeyVersion) -> KeyVersion:
    return KeyVersion(
        key=message.key,
        version=message.version,
        entry=None if message.deleted else entry(message),
        operation=_OPERATIONS.get(message.operation, "unknown"),
        time=from_unix_ms(message.time_ms),
        user=message.user,
        comment=message.comment,
        previous_version=message.previous_version or None,
        restored_version=message.restored_version or None,
        truncated=message.truncated,
        touched_ttl=message.touched_ttl if message.HasField("touched_ttl") else None,
    )

# Generated from _aio_session_operations.py by clients/python/generate. Do not edit.
"""The operations that `Session` pipelines."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future

from kvstore import _arguments as arguments
from kvstore import _leases as leases
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._entry import Entry
from kvstore._leases import LeaseInfo
from kvstore._operations import UNSET, Consistency, Operation, Unset


class SessionOperations(ABC):
    """Builds each operation and passes it to the session's stream."""

    @abstractmethod
    def _run[T](self, operation: Operation[T]) -> Future[T]: ...

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        if_exists: bool = False,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Stores a JSON-serializable value, like `Client.put`. Returns a future of the key's new version."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put(
            key,
            value,
            ttl=ttl,
            keep_ttl=keep_ttl,
            lease=lease,
            if_version=version,
            request_id=request_id,
            read=if_unchanged,
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment))

    def put_text(
        self,
        key: str,
        text: str,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        if_exists: bool = False,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Stores encoded JSON text, like `Client.put_text`. Returns a future of the key's new version."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_text(
            key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment))

    def put_raw(
        self,
        key: str,
        raw: bytes,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        if_exists: bool = False,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Stores arbitrary bytes, like `Client.put_raw`. Returns a future of the key's new version."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_raw(
            key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment))

    def get(
        self, key: str, *, pointer: str | None = None, consistency: Consistency = "linearizable"
    ) -> Future[Entry | None]:
        """Reads one key, like `Client.get`. Returns a future of its entry, or of `None` if it does not exist."""
        return self._run(operations.get(key, consistency, pointer))

    def touch(
        self,
        key: str,
        ttl: Ttl | None,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
    ) -> Future[int]:
        """Sets a key's TTL, or removes it with `None`, like `Client.touch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        return self._run(operations.touch(key, ttl, version, request_id))

    def merge_patch(
        self,
        key: str,
        patch: object,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Atomically applies a JSON Merge Patch (RFC 7396), like `Client.merge_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return self._run(operation.with_comment(comment))

    def merge_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Applies an already encoded JSON Merge Patch (RFC 7396), like `Client.merge_patch_text`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return self._run(operation.with_comment(comment))

    def json_patch(
        self,
        key: str,
        patch: Sequence[Mapping[str, object]],
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Atomically applies a JSON Patch (RFC 6902), like `Client.json_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return self._run(operation.with_comment(comment))

    def json_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[int]:
        """Applies an already encoded JSON Patch (RFC 6902), like `Client.json_patch_text`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return self._run(operation.with_comment(comment))

    def delete(
        self,
        key: str,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> Future[bool]:
        """Deletes one key, like `Client.delete`. Returns a future of whether it existed."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.delete(key, if_version=version, request_id=request_id)
        return self._run(operation.with_comment(comment))

    def batch_put(
        self,
        values: Mapping[str, object],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
    ) -> Future[int]:
        """Stores multiple values, like `Client.batch_put`. Returns a future of the number stored."""
        operation = operations.batch_put(values, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return self._run(operation.with_comment(comment))

    def batch_put_text(
        self,
        texts: Mapping[str, str],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
    ) -> Future[int]:
        """Stores multiple JSON texts, like `Client.batch_put_text`. Returns a future of the number stored."""
        operation = operations.batch_put_text(texts, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return self._run(operation.with_comment(comment))

    def batch_get(self, keys: Iterable[str], *, consistency: Consistency = "linearizable") -> Future[list[Entry]]:
        """Reads multiple keys, like `Client.batch_get`. Returns a future of their entries in request order."""
        return self._run(operations.batch_get(keys, consistency))

    def grant_lease(self, ttl: Ttl, *, request_id: str | None = None) -> Future[int]:
        """Creates a lease that the caller must renew, like `Client.grant_lease`."""
        return self._run(leases.grant(ttl, request_id))

    def renew_leases(self, ids: Iterable[int]) -> Future[list[int]]:
        """Restarts the TTLs of leases, like `Client.renew_leases`."""
        return self._run(leases.renew(ids))

    def revoke_lease(self, id: int) -> Future[bool]:
        """Ends a lease and deletes its keys, like `Client.revoke_lease`."""
        return self._run(leases.revoke(id))

    def get_lease(self, id: int, *, keys: bool = False) -> Future[LeaseInfo | None]:
        """Describes a lease, like `Client.get_lease`."""
        return self._run(leases.get(id, keys))

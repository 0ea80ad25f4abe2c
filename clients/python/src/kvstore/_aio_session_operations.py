"""The operations that `AsyncSession` pipelines."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence

from kvstore import _arguments as arguments
from kvstore import _leases as leases
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._entry import Entry
from kvstore._leases import LeaseInfo
from kvstore._operations import UNSET, Consistency, Operation, Unset


class AsyncSessionOperations(ABC):
    """Builds each operation and passes it to the session's stream."""

    @abstractmethod
    async def _run[T](self, operation: Operation[T]) -> T: ...

    async def put(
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
    ) -> int:
        """Stores a JSON-serializable value, like `AsyncClient.put`. Returns the key's new version."""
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
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment))

    async def put_text(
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
    ) -> int:
        """Stores encoded JSON text, like `AsyncClient.put_text`. Returns the key's new version."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_text(
            key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment))

    async def put_raw(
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
    ) -> int:
        """Stores arbitrary bytes, like `AsyncClient.put_raw`. Returns the key's new version."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_raw(
            key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment))

    async def get(
        self, key: str, *, pointer: str | None = None, consistency: Consistency = "linearizable"
    ) -> Entry | None:
        """Reads one key, like `AsyncClient.get`. Returns its entry, or `None` if it does not exist."""
        return await self._run(operations.get(key, consistency, pointer))

    async def touch(
        self,
        key: str,
        ttl: Ttl | None,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
    ) -> int:
        """Sets a key's TTL, or removes it with `None`, like `AsyncClient.touch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        return await self._run(operations.touch(key, ttl, version, request_id))

    async def merge_patch(
        self,
        key: str,
        patch: object,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> int:
        """Atomically applies a JSON Merge Patch (RFC 7396), like `AsyncClient.merge_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return await self._run(operation.with_comment(comment))

    async def merge_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> int:
        """Applies an already encoded JSON Merge Patch (RFC 7396), like `AsyncClient.merge_patch_text`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return await self._run(operation.with_comment(comment))

    async def json_patch(
        self,
        key: str,
        patch: Sequence[Mapping[str, object]],
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> int:
        """Atomically applies a JSON Patch (RFC 6902), like `AsyncClient.json_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return await self._run(operation.with_comment(comment))

    async def json_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> int:
        """Applies an already encoded JSON Patch (RFC 6902), like `AsyncClient.json_patch_text`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return await self._run(operation.with_comment(comment))

    async def delete(
        self,
        key: str,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
    ) -> bool:
        """Deletes one key, like `AsyncClient.delete`. Returns whether it existed."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.delete(key, if_version=version, request_id=request_id)
        return await self._run(operation.with_comment(comment))

    async def batch_put(
        self,
        values: Mapping[str, object],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
    ) -> int:
        """Stores multiple values, like `AsyncClient.batch_put`. Returns the number stored."""
        operation = operations.batch_put(values, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return await self._run(operation.with_comment(comment))

    async def batch_put_text(
        self,
        texts: Mapping[str, str],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
    ) -> int:
        """Stores multiple JSON texts, like `AsyncClient.batch_put_text`. Returns the number stored."""
        operation = operations.batch_put_text(texts, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return await self._run(operation.with_comment(comment))

    async def batch_get(self, keys: Iterable[str], *, consistency: Consistency = "linearizable") -> list[Entry]:
        """Reads multiple keys, like `AsyncClient.batch_get`. Returns their entries in request order."""
        return await self._run(operations.batch_get(keys, consistency))

    async def grant_lease(self, ttl: Ttl, *, request_id: str | None = None) -> int:
        """Creates a lease that the caller must renew, like `AsyncClient.grant_lease`."""
        return await self._run(leases.grant(ttl, request_id))

    async def renew_leases(self, ids: Iterable[int]) -> list[int]:
        """Restarts the TTLs of leases, like `AsyncClient.renew_leases`."""
        return await self._run(leases.renew(ids))

    async def revoke_lease(self, id: int) -> bool:
        """Ends a lease and deletes its keys, like `AsyncClient.revoke_lease`."""
        return await self._run(leases.revoke(id))

    async def get_lease(self, id: int, *, keys: bool = False) -> LeaseInfo | None:
        """Describes a lease, like `AsyncClient.get_lease`."""
        return await self._run(leases.get(id, keys))

"""The client for asyncio."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from kvstore import _aio_transport as transport
from kvstore import _arguments as arguments
from kvstore import _leases as leases
from kvstore import _operations as operations
from kvstore._aio_feed_methods import AsyncFeedMethods
from kvstore._aio_history_methods import AsyncHistoryMethods
from kvstore._aio_lock import AsyncElection, AsyncLock, acquire
from kvstore._aio_query_methods import AsyncQueryMethods
from kvstore._aio_queue_methods import AsyncQueueMethods
from kvstore._aio_session import AsyncSession
from kvstore._aio_transport import Interceptor
from kvstore._arguments import Ttl
from kvstore._cache import AsyncCache
from kvstore._channels import LOOP_INTERCEPTORS, LoopConnector, certificates
from kvstore._clock import monotonic
from kvstore._entry import Entry
from kvstore._hook import CallHook, HookScope, checked_hook
from kvstore._keep_alive import AsyncLease, BaseLease
from kvstore._leases import LeaseInfo
from kvstore._locking import Acquisition
from kvstore._loops import LoopBinding
from kvstore._mirror import MAX_BYTES, MAX_KEYS, CacheOptions, OnChange, OnInvalid
from kvstore._operations import UNSET, Consistency, Operation, Pages, Stats, Unset
from kvstore._pages import Walk
from kvstore._renewal import ConnectLimit
from kvstore._routing import LoopRouter
from kvstore._security import security_of
from kvstore._streams import Slot, StreamPool
from kvstore._transact import AsyncTransaction, Runs
from kvstore._txn import TxnCondition, TxnOperation, TxnResult, txn
from kvstore._watch import Change, Watching
from kvstore.errors import KvError, VersionMismatch
from kvstore.v1.kv_pb2 import Condition, FieldTest

if TYPE_CHECKING:
    from kvstore.v1.kv_pb2_grpc import KvServiceAsyncStub


class AsyncClient(AsyncQueryMethods, AsyncHistoryMethods, AsyncQueueMethods, AsyncFeedMethods):
    """The asyncio version of `Client`, for use on one event loop at a time. Call `close`, or use `async with`.

    Every call has a deadline that covers its retries: the `timeout` of the call or the client, in seconds. Every
    write carries a `request_id`, so a retried write is applied only once. A failed call raises `KvError`, and an
    invalid argument raises `TypeError` or `ValueError`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: float = 5.0,
        route: bool = True,
        pipeline: bool = True,
        security: str | os.PathLike[str] | None = None,
        root_certificates: bytes | None = None,
        headers: Mapping[str, str | bytes] | None = None,
        interceptors: Sequence[Interceptor] | None = None,
        call_hook: CallHook | None = None,
    ) -> None:
        """Creates a client. It does not connect until the first call.

        endpoints: one or more of `host:port`, `http://host:port` or `https://host:port`. Defaults to
        KVSTORE_ENDPOINTS, or else http://127.0.0.1:9090 (https://127.0.0.1:9090 with a security directory).
        `host:port` uses TLS if there is a security directory, `root_certificates` or an authorization header.
        timeout: the time limit in seconds for each call, including its retries.
        route: whether to send calls directly to the replicas of their shard.
        pipeline: whether small calls to a node share one stream. Otherwise each call is its own RPC.
        security: the directory that contains `ca.crt` and the client's credential: either `token`, or `tls.crt` and
        `tls.key`. Defaults to KVSTORE_SECURITY_DIR, if set.
        root_certificates: the CA certificates, in PEM, that verify `https` endpoints. Defaults to those in
        `security`, or else the system's.
        headers: headers to send with every call, such as {"authorization": "Bearer ..."}.
        interceptors: client interceptors of `grpc.aio`. They see the stream of pipelined calls, but not those calls.
        call_hook: a function for spans and metrics. It receives a method's name, such as "Put", and returns a context
        manager that surrounds the call. Entering it may return a mapping with `traceparent` and `tracestate`.
        """
        self._timeout = arguments.timeout(timeout)
        self._hook = checked_hook(call_hook)
        directory, limit = security_of(security), ConnectLimit()
        connect = LoopConnector(
            certificates(root_certificates), arguments.interceptors(interceptors, LOOP_INTERCEPTORS), directory, limit
        )
        self._endpoints = LoopRouter(
            endpoints,
            connect,
            transport.new_pipelining_stub if arguments.flag("pipeline", pipeline) else transport.new_stub,
            route=arguments.flag("route", route),
            headers=arguments.headers(headers),
            security=directory,
            has_own_ca=root_certificates is not None,
            limit=limit,
        )
        self._streams = StreamPool(connect.for_streams, transport.new_stub, directory, limit)
        self._binding = LoopBinding(self._endpoints, self._streams)
        #: The leases that are being renewed.
        self._leases: set[BaseLease] = set()
        self._claims = {}
        if root_certificates is not None and not self._endpoints.secure:
            raise ValueError("root_certificates is for https endpoints, and there is none")

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes all connections. Calls in flight fail, watches end without an error, and leases are left to expire."""
        channels = self._endpoints.close() + self._streams.close()
        self._binding.close()
        for lease in self._leases.copy():
            lease._stop()
        await transport.close(self._endpoints, channels)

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
        timeout: float | None = None,
    ) -> int:
        """Stores a value as JSON, including the types of `Entry.decode`, and returns the key's new version.

        ttl: seconds until the key expires, or a `timedelta`, rounded up to whole seconds. Without it, the key does not
        expire, and any previous TTL is removed.
        keep_ttl: keep the key's current TTL or lease instead. Raises `KeyNotFound` if the key is missing.
        lease: attach the key to the lease with this id instead. Raises `LeaseNotFound` if the lease has ended.
        if_version: write only if the key has this version; 0 means only if the key does not exist. Otherwise raises
        `VersionMismatch`.
        if_unchanged: like `if_version`, but takes the result of a `get` of this key: its entry, or `None` if the key
        must still be missing. If the entry was decoded, the put keeps the members that the type does not know, and the
        digits of each unchanged number, or else raises `ValueError`.
        if_exists: write only if the key exists, or else raise `KeyNotFound`.
        request_id: an idempotency key. Retries with the same id are applied only once. Reusing the id of a different
        write raises `InvalidArgument` with reason INVALID_REQUEST_ID.
        comment: a comment for the key history, 1 to 256 bytes. The write fails if no history policy covers the key.
        timeout: the time limit in seconds for this call, including its retries.
        """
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
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores already encoded JSON text byte for byte."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_text(
            key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores arbitrary bytes."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_raw(
            key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=version, request_id=request_id
        )
        return await self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

    async def get(
        self,
        key: str,
        *,
        pointer: str | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Entry | None:
        """Reads one key. Returns `None` if the key does not exist.

        pointer: return only the part at this JSON Pointer, such as "/address/city", or raise `FieldNotFound`.
        consistency: "linearizable" sees every previously acknowledged write. "stale" reads from any replica and may
        be out of date. "lease" reads under the leader lease, if the operator has enabled lease reads.
        """
        return await self._run(operations.get(key, consistency, pointer), timeout)

    async def touch(
        self,
        key: str,
        ttl: Ttl | None,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Sets a key's TTL, or removes it with `None`. Returns the key's unchanged version.

        It detaches the key from its lease, and watchers receive no event. A missing key raises `KeyNotFound`.
        """
        version = operations.expected_version(key, if_version, if_unchanged)
        return await self._run(operations.touch(key, ttl, version, request_id), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Atomically applies a JSON Merge Patch (RFC 7396). Returns the key's new version.

        The key keeps its TTL or lease. A member that is `None` in the patch is removed.

        create: treat a missing key as `{}` instead of raising `KeyNotFound`.
        """
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return await self._run(operation.with_comment(comment), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Applies an already encoded JSON Merge Patch (RFC 7396). See `merge_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "merge", text, create, version, request_id)
        return await self._run(operation.with_comment(comment), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Atomically applies a JSON Patch (RFC 6902). Returns the key's new version.

        The key keeps its TTL or lease. If an operation does not apply, it raises `PatchFailed`.

        create: treat a missing key as `{}` instead of raising `KeyNotFound`.
        """
        version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return await self._run(operation.with_comment(comment), timeout)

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
        timeout: float | None = None,
    ) -> int:
        """Applies an already encoded JSON Patch (RFC 6902). See `json_patch`."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "json_patch", text, create, version, request_id)
        return await self._run(operation.with_comment(comment), timeout)

    async def delete(
        self,
        key: str,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes one key and returns whether it existed. See `put` for the conditions."""
        version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.delete(key, if_version=version, request_id=request_id)
        return await self._run(operation.with_comment(comment), timeout)

    async def delete_range(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        all: bool = False,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Deletes the keys in a range that exist when the call starts, and returns how many it deleted.

        A key that is written at the start of the call may be deleted too.

        It requires a `prefix`, or both `start` and `end`, or `all=True`, with which the range may extend to the first
        or the last key of the store. A bound is a whole key, and must start with the prefix.

        It is not atomic: readers may see a partly deleted range. If the deadline expires partway, it raises
        `OutcomeUnknown`, and a retry deletes the rest. Keys deleted by a failed attempt are not counted.
        """
        operation = operations.delete_range(prefix, start, end, all)
        return await self._run(operation.with_comment(comment), timeout)

    async def batch_put(
        self,
        values: Mapping[str, object],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Stores multiple values atomically and returns the number stored.

        per_shard: make the batch atomic per shard only, which is faster for bulk loading.
        """
        operation = operations.batch_put(values, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return await self._run(operation.with_comment(comment), timeout)

    async def batch_put_text(
        self,
        texts: Mapping[str, str],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Like `batch_put`, but stores already encoded JSON texts."""
        operation = operations.batch_put_text(texts, ttl=ttl, request_id=request_id, per_shard=per_shard)
        return await self._run(operation.with_comment(comment), timeout)

    async def batch_get(
        self, keys: Iterable[str], *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> list[Entry]:
        """Reads multiple keys. Entries are in request order, and missing keys are omitted."""
        return await self._run(operations.batch_get(keys, consistency), timeout)

    async def txn(
        self,
        *,
        when: Iterable[TxnCondition] = (),
        do: Iterable[TxnOperation] = (),
        otherwise: Iterable[TxnOperation] = (),
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> TxnResult:
        """Atomically runs `do` if all conditions in `when` hold, and `otherwise` if not.

        Build conditions and operations with this package's functions, such as `absent("lock")` and `put("lock", "me",
        ttl=30)`. The result is truthy if the conditions held.
        """
        operation = txn(when, do, otherwise, request_id)
        return await self._commit(operation.with_comment(comment), timeout)

    async def transact[T](
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> T:
        """Runs `function` in an optimistic transaction and returns its result. Its reads and writes are atomic.

        **The function may run several times**: it is rerun whenever another client has changed a key that it read, so
        it must have no other side effects. It sees its own writes. They are committed when it returns, and discarded
        if it raises. Returning while other code still waits for one of its reads raises `RuntimeError`, as does any
        later use of the transaction. A put of a key that the function has read is an update, as with `if_unchanged`.

        comment: a comment for the history of the written keys; see `put`.
        timeout: the time limit in seconds for all runs. If conflicts persist until then, raises a `VersionMismatch`
        that names the contended keys.
        """
        return await self._transact(function, None, comment, timeout)

    async def _transact[T](
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        guard: Condition | None,
        comment: str | None,
        timeout: float | None,
    ) -> T:
        runs = Runs(self._timeout if timeout is None else timeout)

        async def read(key: str) -> Entry | None:
            with runs.reading():
                return await self.get(key, timeout=runs.time_left())

        async def validate(operation: Operation[TxnResult] | None) -> bool:
            return operation is None or runs.passed(operation, await self._commit(operation, runs.time_left()), guard)

        while True:
            transaction = AsyncTransaction(read, guard)
            try:
                result = await transaction._run(function)
            except Exception:
                # The exception may result from inconsistent reads, so raise it only if the reads validate.
                if transaction.failure or await validate(transaction.ended(well=False)):
                    raise
            else:
                if await validate(transaction.ended(well=True, comment=comment)):
                    return result
            await asyncio.sleep(runs.wait())

    def watch(
        self,
        *,
        keys: Iterable[str] = (),
        prefix: str | Iterable[str] | None = None,
        start: str | None = None,
        end: str | None = None,
        resume: str | Unset | None = UNSET,
        token: str | None = None,
        state: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest] = (),
        fields: Iterable[str] = (),
        progress: bool = False,
    ) -> AsyncGenerator[Change]:
        """Streams changes to keys indefinitely: puts, deletes and expirations.

        Watches the union of `keys`, `prefix` and the range from `start` up to, but excluding, `end`, or all keys if
        none of them is given. A broken stream is resumed, on another endpoint if necessary. Leaving the loop closes
        the stream.

        prefix: one key prefix, or several.
        resume: a saved token to continue after. If it is empty or `None`, the watch starts with the state. It excludes
        `token` and `state`.
        token: resume after a `Change` from an earlier watch of the same keys.
        state: first send the current state of the keys as puts. Cannot be combined with a token.
        keys_only: omit the values.
        filter: report a put that fails any of these tests as "unmatched". The initial state omits such keys.
        fields: replace each value with an object that maps these JSON Pointers to their parts.
        progress: also yield a "progress" change when the initial state is complete and for each new token.
        """
        self._endpoints.check()
        if not isinstance(resume, Unset):
            if token is not None or state:
                raise ValueError("resume excludes token and state; pass only resume")
            token, state = resume, not arguments.optional_text("resume", resume)
        return self._watch(
            Watching(keys, prefix, start, end, token, state, keys_only, progress, filter=filter, fields=fields)
        )

    def _watch(self, watching: Watching) -> AsyncGenerator[Change]:
        return transport.watch(self, watching)

    async def cache(
        self,
        prefix: str,
        kind: object = None,
        *,
        filter: Iterable[FieldTest] = (),
        max_keys: int = MAX_KEYS,
        max_bytes: int = MAX_BYTES,
        on_change: OnChange | None = None,
        validate: object = None,
        on_invalid: OnInvalid | None = None,
        timeout: float | None = None,
    ) -> AsyncCache:
        """Loads the keys under `prefix` into memory, and keeps them current with a watch until the cache is closed.

        kind: a type that each value must fit, as in `decode`. The cache ignores any other value, so the key keeps its
        last valid entry, if it had one.
        filter: cache only the documents that pass all of these tests.
        max_keys, max_bytes: bounds on the entries, and on the size of their keys and values. A cache never evicts: if
        it would exceed a bound, it fails with the reason CACHE_TOO_LARGE.
        on_change: called with the key, its previous entry and its current entry after each change, but not for the
        initial state. A slow callback delays the cache, and an exception ends it.
        validate: like `kind`, which it excludes, but with a strict `decode`, which also rejects misspelled members.
        on_invalid: a plain function that receives the `DecodeError` of each ignored value. The default logs it.
        timeout: the time limit in seconds for loading the initial state.
        """
        options = CacheOptions(
            prefix, filter, max_keys, max_bytes, self._call_timeout(timeout), on_change, kind, validate, on_invalid
        )
        return await AsyncCache(self, options)._load()

    async def grant_lease(self, ttl: Ttl, *, request_id: str | None = None, timeout: float | None = None) -> int:
        """Creates a lease that the caller must renew. Returns its id. See `lease` for automatic renewal."""
        return await self._run(leases.grant(ttl, request_id), timeout)

    async def renew_leases(self, ids: Iterable[int], *, timeout: float | None = None) -> list[int]:
        """Restarts the TTLs of leases. Returns the ids of the leases that have ended."""
        return await self._run(leases.renew(ids), timeout)

    async def revoke_lease(self, id: int, *, timeout: float | None = None) -> bool:
        """Ends a lease and deletes its keys. Returns false if the lease had already ended."""
        return await self._run(leases.revoke(id), timeout)

    async def get_lease(self, id: int, *, keys: bool = False, timeout: float | None = None) -> LeaseInfo | None:
        """Describes a lease, and with `keys` lists its keys. Returns `None` if the lease has ended."""
        return await self._run(leases.get(id, keys), timeout)

    def list_leases(self, *, page_size: int | None = None, timeout: float | None = None) -> AsyncGenerator[LeaseInfo]:
        """Iterates over the user's leases, or all leases for an administrator. `timeout` applies to each page."""
        return self._paged_items(leases.LeasePages(page_size), timeout)

    async def lease(self, ttl: Ttl, *, timeout: float | None = None) -> AsyncLease:
        """Grants a lease, and renews it in the background until it is closed or lost."""
        seconds = arguments.required_ttl(ttl)
        sent = monotonic()
        return AsyncLease(self, await self.grant_lease(seconds, timeout=timeout), seconds, sent)

    async def lock(
        self, name: str, *, ttl: Ttl | None = None, value: object = None, timeout: float | None = None
    ) -> AsyncLock:
        """Waits for the lock whose key is `name`, and acquires it. Locks are neither reentrant nor fair.

        ttl: how long the lock outlasts a holder that has crashed or cannot reach the cluster. Defaults to ten of
        the cluster's election timeouts, and at least 10 seconds.
        value: any JSON-serializable description of the holder.
        timeout: the seconds to wait before raising `DeadlineExceeded`. Without it, the call waits indefinitely.
        """
        return await acquire(self, Acquisition(self, name, ttl, value, timeout, waits=True))

    async def try_lock(
        self, name: str, *, ttl: Ttl | None = None, value: object = None, timeout: float | None = None
    ) -> AsyncLock | None:
        """Like `lock`, but returns `None` if the lock is held. `timeout` defaults to the client's timeout."""
        try:
            return await acquire(self, Acquisition(self, name, ttl, value, timeout, waits=False))
        except VersionMismatch:
            return None

    def election(self, name: str) -> AsyncElection:
        """Returns the leader election whose key is `name`, without sending a request."""
        return AsyncElection(self, name)

    async def stats(self, *, timeout: float | None = None) -> Stats:
        """Returns the statistics of the responding node."""
        return await self._run(operations.stats(), timeout)

    def session(self, *, window: int = 512) -> AsyncSession:
        """Opens a stream for pipelined operations, at most `window` of them in flight."""
        checked = arguments.window(window)
        number, slot = self._stream_slot()
        return AsyncSession(self._endpoints, number, slot, checked, self._timeout, self._hook)

    def _stream_slot(self) -> tuple[int, Slot[KvServiceAsyncStub]]:
        """Reserves a stream at the preferred endpoint. Returns the endpoint's index and the slot."""
        self._binding.enter()
        number, address = self._endpoints.current_address()
        return number, self._streams.acquire(address)

    def _paged_items[T](self, pages: Pages[T], timeout: float | None) -> AsyncGenerator[T]:
        return transport.items(self, pages, self._call_timeout(timeout))

    def _scan(self, walk: Walk[Any], timeout: float | None) -> AsyncGenerator[Entry]:
        return transport.scan(self, walk, timeout)

    def _call_timeout(self, timeout: float | None) -> float:
        return self._timeout if timeout is None else arguments.timeout(timeout)

    async def _run[T](self, operation: Operation[T], timeout: float | None) -> T:
        self._binding.enter()
        seconds = self._timeout if timeout is None else arguments.timeout(timeout)
        try:
            if self._hook is None:
                return await transport.retry(self._endpoints, operation, seconds, ())
            with HookScope(self._hook, operation.method) as trace:
                return await transport.retry(self._endpoints, operation, seconds, trace)
        except KvError as error:
            # The transport's frames refer to the error, and that cycle would keep the value until a garbage collection.
            error.__traceback__ = None
            raise

# Generated from _aio_client.py by clients/python/generate. Do not edit.
"""The blocking client."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore import _leases as leases
from kvstore import _operations as operations
from kvstore import _queries as queries
from kvstore import _transport as transport
from kvstore._aggregates import AggregateGroup, AggregatePages
from kvstore._arguments import Ttl
from kvstore._cache import Cache
from kvstore._channels import THREAD_INTERCEPTORS, ThreadConnector, certificates
from kvstore._history_methods import HistoryMethods
from kvstore._keep_alive import BaseLease, Lease
from kvstore._leases import LeaseInfo
from kvstore._lock import Election, Lock, acquire
from kvstore._locking import Acquisition
from kvstore._mirror import MAX_BYTES, MAX_KEYS, CacheOptions, OnChange, OnInvalid
from kvstore._operations import UNSET, Consistency, CountPages, Entry, FolderPages, Operation, Pages, Stats, Unset, Walk
from kvstore._queries import IndexInfo, QueryCountPages, QueryPage, QueryPages, QueryPlan
from kvstore._readiness import BuildWait
from kvstore._routing import ThreadRouter
from kvstore._security import security_of
from kvstore._session import Session
from kvstore._streams import Slot, StreamPool
from kvstore._transact import Runs, Transaction
from kvstore._transport import Interceptor
from kvstore._txn import TxnResult, txn
from kvstore._watch import Change, Watching
from kvstore.errors import KvError, VersionMismatch
from kvstore.v1.kv_pb2 import Condition, FieldTest, MembershipTest
from kvstore.v1.kv_pb2 import Operation as TxnOperation

if TYPE_CHECKING:
    from kvstore.v1.kv_pb2_grpc import KvServiceStub


class Client(HistoryMethods):
    """A thread-safe kvstore client that connects on first use. Call `close`, or use it as a context manager.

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
    ) -> None:
        """Creates a client. It does not connect until the first call.

        endpoints: one or more of `host:port`, `http://host:port` or `https://host:port`. Defaults to
        KVSTORE_ENDPOINTS, or else http://127.0.0.1:9090 (https://127.0.0.1:9090 with a security directory).
        `host:port` uses TLS if there is a security directory, `root_certificates` or an authorization header.
        timeout: the time limit in seconds for each call, including its retries.
        route: whether to send calls directly to the replicas of their shard.
        pipeline: whether concurrent small calls share messages. They never do with `interceptors`.
        security: the directory that contains `ca.crt` and the client's credential: either `token`, or `tls.crt` and
        `tls.key`. Defaults to KVSTORE_SECURITY_DIR, if set.
        root_certificates: the CA certificates, in PEM, that verify `https` endpoints. Defaults to those in
        `security`, or else the system's.
        headers: headers to send with every call, such as {"authorization": "Bearer ..."}.
        interceptors: client interceptors of `grpc`. They see every attempt of every call.
        """
        self._timeout = arguments.timeout(timeout)
        directory = security_of(security)
        connect = ThreadConnector(
            certificates(root_certificates), arguments.interceptors(interceptors, THREAD_INTERCEPTORS), directory
        )
        pipelines = arguments.flag("pipeline", pipeline) and not connect.interceptors
        self._endpoints = ThreadRouter(
            endpoints,
            connect,
            transport.new_pipelining_stub if pipelines else transport.new_stub,
            route=arguments.flag("route", route),
            headers=arguments.headers(headers),
            security=directory,
            has_own_ca=root_certificates is not None,
        )
        self._streams = StreamPool(connect.for_streams, transport.new_stub, directory)
        #: The leases that are being renewed.
        self._leases: set[BaseLease] = set()
        if root_certificates is not None and not self._endpoints.secure:
            raise ValueError("root_certificates is for https endpoints, and there is none")

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Closes all connections. Calls in flight fail, watches end without an error, and leases are left to expire."""
        channels = self._endpoints.close() + self._streams.close()
        for lease in self._leases.copy():
            lease._stop()
        for channel in channels:
            transport.close(channel)

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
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
        must still be missing.
        if_exists: write only if the key exists, or else raise `KeyNotFound`.
        request_id: an idempotency key. Retries with the same id are applied only once. Reusing the id of a different
        write raises `InvalidArgument` with reason INVALID_REQUEST_ID.
        comment: a comment for the key history, 1 to 256 bytes. The write fails if no history policy covers the key.
        timeout: the time limit in seconds for this call, including its retries.
        """
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put(
            key, value, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

    def put_text(
        self,
        key: str,
        text: str,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        if_exists: bool = False,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores already encoded JSON text byte for byte."""
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_text(
            key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

    def put_raw(
        self,
        key: str,
        raw: bytes,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        if_exists: bool = False,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores arbitrary bytes."""
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.put_raw(
            key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
        )
        return self._run(operation.with_if_exists(if_exists).with_comment(comment), timeout)

    def get(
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
        return self._run(operations.get(key, consistency, pointer), timeout)

    def touch(
        self,
        key: str,
        ttl: Ttl | None,
        *,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Sets a key's TTL, or removes it with `None`. Returns the key's unchanged version.

        It detaches the key from its lease, and watchers receive no event. A missing key raises `KeyNotFound`.
        """
        if_version = operations.expected_version(key, if_version, if_unchanged)
        return self._run(operations.touch(key, ttl, if_version, request_id), timeout)

    def merge_patch(
        self,
        key: str,
        patch: object,
        *,
        create: bool = False,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Atomically applies a JSON Merge Patch (RFC 7396). Returns the key's new version.

        The key keeps its TTL or lease. A member that is `None` in the patch is removed.

        create: treat a missing key as `{}` instead of raising `KeyNotFound`.
        """
        if_version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "merge", text, create, if_version, request_id)
        return self._run(operation.with_comment(comment), timeout)

    def merge_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Applies an already encoded JSON Merge Patch (RFC 7396). See `merge_patch`."""
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "merge", text, create, if_version, request_id)
        return self._run(operation.with_comment(comment), timeout)

    def json_patch(
        self,
        key: str,
        patch: Sequence[Mapping[str, object]],
        *,
        create: bool = False,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Atomically applies a JSON Patch (RFC 6902). Returns the key's new version.

        The key keeps its TTL or lease. If an operation does not apply, it raises `PatchFailed`.

        create: treat a missing key as `{}` instead of raising `KeyNotFound`.
        """
        if_version = operations.expected_version(key, if_version, if_unchanged)
        text = arguments.json_text("patch", patch)
        operation = operations.patch(key, "json_patch", text, create, if_version, request_id)
        return self._run(operation.with_comment(comment), timeout)

    def json_patch_text(
        self,
        key: str,
        text: str,
        *,
        create: bool = False,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Applies an already encoded JSON Patch (RFC 6902). See `json_patch`."""
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.patch(key, "json_patch", text, create, if_version, request_id)
        return self._run(operation.with_comment(comment), timeout)

    def delete(
        self,
        key: str,
        *,
        if_version: int | None = None,
        if_unchanged: Entry | Unset | None = UNSET,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes one key and returns whether it existed. See `put` for the conditions."""
        if_version = operations.expected_version(key, if_version, if_unchanged)
        operation = operations.delete(key, if_version=if_version, request_id=request_id)
        return self._run(operation.with_comment(comment), timeout)

    def delete_range(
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
        return self._run(operation.with_comment(comment), timeout)

    def batch_put(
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
        return self._run(operation.with_comment(comment), timeout)

    def batch_put_text(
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
        return self._run(operation.with_comment(comment), timeout)

    def batch_get(
        self, keys: Iterable[str], *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> list[Entry]:
        """Reads multiple keys. Entries are in request order, and missing keys are omitted."""
        return self._run(operations.batch_get(keys, consistency), timeout)

    def txn(
        self,
        *,
        when: Iterable[Condition] = (),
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
        return self._run(operation.with_comment(comment), timeout)

    def transact[T](
        self, function: Callable[[Transaction], T], *, comment: str | None = None, timeout: float | None = None
    ) -> T:
        """Runs `function` in an optimistic transaction and returns its result. Its reads and writes are atomic.

        **The function may run several times**: it is rerun whenever another client has changed a key that it read, so
        it must have no other side effects. It sees its own writes. They are committed when it returns, and discarded
        if it raises. Returning while other code still waits for one of its reads raises `RuntimeError`, as does any
        later use of the transaction.

        comment: a comment for the history of the written keys; see `put`.
        timeout: the time limit in seconds for all runs. If conflicts persist until then, raises `VersionMismatch`.
        """
        runs = Runs(self._timeout if timeout is None else timeout)
        while True:
            transaction = Transaction(lambda key: self.get(key, timeout=runs.time_left()))
            try:
                result = transaction._run(function)
            except Exception:
                # The exception may result from inconsistent reads, so raise it only if the reads validate.
                if transaction.failure or self._counts(transaction.ended(well=False), runs):
                    raise
            else:
                if self._counts(transaction.ended(well=True, comment=comment), runs):
                    return result
            time.sleep(runs.wait())

    def _counts(self, ended: Operation[TxnResult] | None, runs: Runs) -> bool:
        return ended is None or (self._run(ended, runs.time_left())).succeeded

    def range(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest] = (),
        fields: Iterable[str] = (),
        page_size: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry]:
        """Iterates in order over the keys with `prefix` from `start` up to, but excluding, `end`. Fetches pages on
        demand.

        limit: the maximum total number of entries.
        reverse: return keys in descending order.
        keys_only: omit the values.
        filter: return only the documents that pass all of these tests, such as `[field("/age", ">=", 18)]`.
        fields: replace each value with an object that maps these JSON Pointers to their parts.
        page_size: the number of entries per page. Defaults to the server's page size.
        consistency: with "snapshot", all pages are read at one point in time.
        timeout: the time limit in seconds for each page.
        """
        walk = Walk(prefix, start, end, limit, reverse, keys_only, consistency, page_size, filter=filter, fields=fields)
        return self._paged_items(walk, timeout)

    def list_folder(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        delimiter: str = "/",
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest] = (),
        fields: Iterable[str] = (),
        page_size: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry | str]:
        """Like `range`, but lists one folder level.

        Keys that contain `delimiter` after `prefix` are replaced by their common prefix, a `str` that ends with the
        delimiter. Prefixes count towards `limit`, and `filter` applies only to entries.
        """
        walk = Walk(prefix, start, end, limit, reverse, keys_only, consistency, page_size, filter=filter, fields=fields)
        return self._paged_items(FolderPages(walk, delimiter), timeout)

    def count(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest] = (),
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> int:
        """Counts the keys that `range` would return. The server counts in pages, and `timeout` applies to each page."""
        pages, total = CountPages(prefix, start, end, filter, consistency), 0
        while not pages.finished:
            total += self._run(pages.page(), timeout)
        return total

    def scan(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest] = (),
        fields: Iterable[str] = (),
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry]:
        """Like `range`, but reads one state of the store, as an export needs.

        A result of more than one page is read from a snapshot, which the scan renews while the loop takes entries. If
        the snapshot is lost, for example after a minute without a request, the scan raises a `KvError` with the reason
        SNAPSHOT_GONE. Use `range` if the loop must continue in a newer state.

        consistency: "snapshot" takes a snapshot even for one page. With "stale" or "lease", each page has its own state.
        timeout: the time limit in seconds for the whole scan. Without it, the client's timeout applies to each page.
        """
        walk = Walk(prefix, start, end, limit, reverse, keys_only, consistency, filter=filter, fields=fields)
        return transport.scan(self, walk, None if timeout is None else arguments.timeout(timeout))

    def query(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        order_by: str | None = None,
        sort: Iterable[str] = (),
        ignore_case: Iterable[str] = (),
        as_time: Iterable[str] = (),
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        fields: Iterable[str] = (),
        page_size: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry]:
        """Like `range`, but can also order by fields and test membership.

        filter: field tests, and the membership tests `field_contains`, `field_contains_any` and `field_one_of`.
        order_by: order by the part at this JSON Pointer, and then by key. Without a suitable index, it raises a
        `KvError` with code FAILED_PRECONDITION, whose `metadata` has the `command` that creates the index, or the name
        of the `index` that is still building.
        as_time: the JSON Pointers whose RFC 3339 strings the tests and the ordering compare as instants. An operand is
        such a string, or a `datetime` with a time zone.
        sort: like `order_by`, which it excludes, but with up to four fields, such as `["-/total", "/name"]`, where "-"
        means descending. Ties are in key order, in the direction of the last field.
        ignore_case: the JSON Pointers whose strings the tests and the ordering compare case-folded.
        index: use this index instead of the planner's choice, and fail if the index cannot serve the query.
        """
        request = queries.request(
            prefix,
            start,
            end,
            filter,
            consistency,
            order_by=order_by,
            sort=sort,
            ignore_case=ignore_case,
            as_time=as_time,
            index=index,
            reverse=reverse,
            keys_only=keys_only,
            fields=fields,
        )
        return self._paged_items(QueryPages(request, limit, page_size), timeout)

    def query_page(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        order_by: str | None = None,
        sort: Iterable[str] = (),
        ignore_case: Iterable[str] = (),
        as_time: Iterable[str] = (),
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        fields: Iterable[str] = (),
        page_token: str | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> QueryPage:
        """Reads one page of a `query`, for example to serve one page of a web application.

        limit: the maximum number of entries in the page. Defaults to the server's page size.
        page_token: the `next_page_token` of the previous page of the same query.
        """
        request = queries.request(
            prefix,
            start,
            end,
            filter,
            consistency,
            order_by=order_by,
            sort=sort,
            ignore_case=ignore_case,
            as_time=as_time,
            index=index,
            reverse=reverse,
            keys_only=keys_only,
            fields=fields,
            limit=limit,
            page_token=page_token,
        )
        return self._run(queries.page(request), timeout)

    def query_count(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        order_by: str | None = None,
        sort: Iterable[str] = (),
        ignore_case: Iterable[str] = (),
        as_time: Iterable[str] = (),
        index: str | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> int:
        """Counts the entries that `query` would return. `timeout` applies to each page."""
        request = queries.request(
            prefix,
            start,
            end,
            filter,
            consistency,
            order_by=order_by,
            sort=sort,
            ignore_case=ignore_case,
            as_time=as_time,
            index=index,
        )

        pages = QueryCountPages(request)
        total = 0
        while not pages.finished:
            total += self._run(pages.page(), timeout)
        return total

    def aggregate(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        fields: Iterable[str] = (),
        group_by: str | None = None,
        ignore_case: Iterable[str] = (),
        as_time: Iterable[str] = (),
        index: str | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> list[AggregateGroup]:
        """Counts and totals the documents that `query` would return.

        fields: up to eight JSON Pointers, whose sum, minimum, maximum and average to compute.
        group_by: return one group for each value at this JSON Pointer, in the order of the values. Without it, there
        is exactly one group.
        timeout: applies to each page.
        """
        request = queries.request(
            prefix,
            start,
            end,
            filter,
            consistency,
            ignore_case=ignore_case,
            as_time=as_time,
            index=index,
            fields=fields,
        )

        pages = AggregatePages(request, group_by)
        while True:
            groups = self._run(pages.page(), timeout)
            if pages.finished:
                return groups

    def explain(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        order_by: str | None = None,
        sort: Iterable[str] = (),
        ignore_case: Iterable[str] = (),
        as_time: Iterable[str] = (),
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        fields: Iterable[str] = (),
        page_size: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> QueryPlan:
        """Reads the first page of a `query`, and returns how the page was read."""
        request = queries.request(
            prefix,
            start,
            end,
            filter,
            consistency,
            order_by=order_by,
            sort=sort,
            ignore_case=ignore_case,
            as_time=as_time,
            index=index,
            reverse=reverse,
            keys_only=keys_only,
            fields=fields,
        )
        return self._run(QueryPages(request, limit, page_size).explain(), timeout)

    def create_index(
        self,
        name: str,
        *,
        prefix: str | None = None,
        pattern: str | None = None,
        fields: Iterable[str],
        segments: int | None = None,
        delimiter: str | None = None,
        wait: bool = True,
        timeout: float | None = None,
    ) -> IndexInfo:
        """Creates a secondary index of the keys with `prefix`, and waits until it is ready. Needs the admin permission.

        Repeating the call is not an error, but a different definition with the same name is. The server's warning about
        a probable mistake, such as a "*" in `prefix`, goes to the logger "kvstore".

        pattern: replaces `prefix` and `segments`. A segment "*" stands for any one segment, as in "tenants/*/orders/",
        and the index serves ranges within one matching prefix.
        fields: one to four JSON Pointers or results of `descending`, `nocase` and `each`.
        segments, delimiter: partition the index by this many leading key segments, each of which ends with
        `delimiter` ("/" by default). The index then serves only ranges within one partition.
        wait: with false, return while the index is still building.
        timeout: the time limit in seconds, including the wait. Without it, the client's timeout applies to each
        request, and the wait is unlimited. The build continues after a timeout.
        """
        waits = arguments.flag("wait", wait)
        build = BuildWait("index", name, timeout)
        index = self._run(queries.create_index(name, prefix, pattern, fields, segments, delimiter), timeout)

        while waits and not index.ready:
            time.sleep(build.delay())
            poll_timeout = build.time_left(self._timeout)
            try:
                indexes = self.list_indexes(timeout=poll_timeout)
            except KvError as error:
                build.poll_failed(error)
            else:
                index = build.find({each.name: each for each in indexes})
        return index

    def list_indexes(self, *, timeout: float | None = None) -> list[IndexInfo]:
        """Lists the indexes that the user can query, in name order, with their build progress, size and use."""
        return self._run(queries.list_indexes(), timeout)

    def drop_index(self, name: str, *, timeout: float | None = None) -> bool:
        """Drops an index, or cancels its build. Returns whether the index existed. Needs the admin permission."""
        return self._run(queries.drop_index(name), timeout)

    def watch(
        self,
        *,
        keys: Iterable[str] = (),
        prefix: str | Iterable[str] | None = None,
        start: str | None = None,
        end: str | None = None,
        token: str | None = None,
        state: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest] = (),
        fields: Iterable[str] = (),
        progress: bool = False,
    ) -> Generator[Change]:
        """Streams changes to keys indefinitely: puts, deletes and expirations.

        Watches the union of `keys`, `prefix` and the range from `start` up to, but excluding, `end`, or all keys if
        none of them is given. A broken stream is resumed, on another endpoint if necessary. Leaving the loop closes
        the stream.

        prefix: one key prefix, or several.
        token: resume after a `Change` from an earlier watch of the same keys.
        state: first send the current state of the keys as puts. Cannot be combined with a token.
        keys_only: omit the values.
        filter: report a put that fails any of these tests as "unmatched". The initial state omits such keys.
        fields: replace each value with an object that maps these JSON Pointers to their parts.
        progress: also yield a "progress" change when the initial state is complete and for each new token.
        """
        self._endpoints.check()
        return self._watch(
            Watching(keys, prefix, start, end, token, state, keys_only, progress, filter=filter, fields=fields)
        )

    def _watch(self, watching: Watching) -> Generator[Change]:
        return transport.watch(self, watching)

    def cache(
        self,
        prefix: str,
        *,
        filter: Iterable[FieldTest] = (),
        max_keys: int = MAX_KEYS,
        max_bytes: int = MAX_BYTES,
        on_change: OnChange | None = None,
        validate: object = None,
        on_invalid: OnInvalid | None = None,
        timeout: float | None = None,
    ) -> Cache:
        """Loads the keys under `prefix` into memory, and keeps them current with a watch until the cache is closed.

        filter: cache only the documents that pass all of these tests.
        max_keys, max_bytes: bounds on the entries, and on the size of their keys and values. A cache never evicts: if
        it would exceed a bound, it fails with the reason CACHE_TOO_LARGE.
        on_change: called with the key, its previous entry and its current entry after each change, but not for the
        initial state. A slow callback delays the cache, and an exception ends it.
        validate: a type that each value must fit, as in a strict `decode`. The cache ignores any other value, so the key
        keeps its last valid entry, if it had one.
        on_invalid: a plain function that receives the `DecodeError` of each ignored value. The default logs it.
        timeout: the time limit in seconds for loading the initial state.
        """
        options = CacheOptions(
            prefix, filter, max_keys, max_bytes, self._call_timeout(timeout), on_change, validate, on_invalid
        )
        return Cache(self, options)

    def grant_lease(self, ttl: Ttl, *, request_id: str | None = None, timeout: float | None = None) -> int:
        """Creates a lease that the caller must renew. Returns its id. See `lease` for automatic renewal."""
        return self._run(leases.grant(ttl, request_id), timeout)

    def renew_leases(self, ids: Iterable[int], *, timeout: float | None = None) -> list[int]:
        """Restarts the TTLs of leases. Returns the ids of the leases that have ended."""
        return self._run(leases.renew(ids), timeout)

    def revoke_lease(self, id: int, *, timeout: float | None = None) -> bool:
        """Ends a lease and deletes its keys. Returns false if the lease had already ended."""
        return self._run(leases.revoke(id), timeout)

    def get_lease(self, id: int, *, keys: bool = False, timeout: float | None = None) -> LeaseInfo | None:
        """Describes a lease, and with `keys` lists its keys. Returns `None` if the lease has ended."""
        return self._run(leases.get(id, keys), timeout)

    def list_leases(self, *, page_size: int | None = None, timeout: float | None = None) -> Generator[LeaseInfo]:
        """Iterates over the user's leases, or all leases for an administrator. `timeout` applies to each page."""
        return self._paged_items(leases.LeasePages(page_size), timeout)

    def lease(self, ttl: Ttl, *, timeout: float | None = None) -> Lease:
        """Grants a lease, and renews it in the background until it is closed or lost."""
        seconds = arguments.required_ttl(ttl)
        sent = time.monotonic()
        return Lease(self, self.grant_lease(seconds, timeout=timeout), seconds, sent)

    def lock(self, name: str, *, ttl: Ttl | None = None, value: object = None, timeout: float | None = None) -> Lock:
        """Waits for the lock whose key is `name`, and acquires it. Locks are neither reentrant nor fair.

        ttl: how long the lock outlasts a holder that has crashed or cannot reach the cluster. Defaults to ten of
        the cluster's election timeouts, and at least 10 seconds.
        value: any JSON-serializable description of the holder.
        timeout: the seconds to wait before raising `DeadlineExceeded`. Without it, the call waits indefinitely.
        """
        return acquire(self, Acquisition(self, name, ttl, value, timeout, waits=True))

    def try_lock(
        self, name: str, *, ttl: Ttl | None = None, value: object = None, timeout: float | None = None
    ) -> Lock | None:
        """Like `lock`, but returns `None` if the lock is held. `timeout` defaults to the client's timeout."""
        try:
            return acquire(self, Acquisition(self, name, ttl, value, timeout, waits=False))
        except VersionMismatch:
            return None

    def election(self, name: str) -> Election:
        """Returns the leader election whose key is `name`, without sending a request."""
        return Election(self, name)

    def stats(self, *, timeout: float | None = None) -> Stats:
        """Returns the statistics of the responding node."""
        return self._run(operations.stats(), timeout)

    def session(self, *, window: int = 512) -> Session:
        """Opens a stream for pipelined operations, at most `window` of them in flight."""
        checked = arguments.window(window)
        number, slot = self._stream_slot()
        return Session(
            slot.stub,
            checked,
            lambda error: self._endpoints.failed(number, error),
            self._endpoints.headers,
            slot.release,
            self._timeout,
            slot,
        )

    def _stream_slot(self) -> tuple[int, Slot[KvServiceStub]]:
        """Reserves a stream at the preferred endpoint. Returns the endpoint's index and the slot."""
        number, address = self._endpoints.current_address()
        return number, self._streams.acquire(address)

    def _paged_items[T](self, pages: Pages[T], timeout: float | None) -> Generator[T]:
        return transport.items(self, pages, self._call_timeout(timeout))

    def _call_timeout(self, timeout: float | None) -> float:
        return self._timeout if timeout is None else arguments.timeout(timeout)

    def _run[T](self, operation: Operation[T], timeout: float | None) -> T:
        token = object()
        try:
            return transport.retry(self, operation, timeout, self._endpoints.begin_call(operation, token))
        finally:
            self._endpoints.end_call(token)

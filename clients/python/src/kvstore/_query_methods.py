# Generated from _aio_query_methods.py by clients/python/generate. Do not edit.
"""The methods of `Client` that read ranges of keys, and that manage indexes."""

import time
from abc import abstractmethod
from collections.abc import Generator, Iterable
from typing import Any

from kvstore import _arguments as arguments
from kvstore import _queries as queries
from kvstore._aggregates import AggregateGroup, AggregatePages
from kvstore._entry import Entry
from kvstore._operations import Consistency, Operation, Pages
from kvstore._pages import CountPages, FolderPages, Walk, as_count, as_range
from kvstore._queries import IndexInfo, QueryPage, QueryPlan
from kvstore._readiness import BuildWait
from kvstore.errors import KvError
from kvstore.v1.kv_pb2 import FieldTest, MembershipTest


class QueryMethods:
    """Reads ranges, queries and totals, and manages indexes."""

    _timeout: float

    @abstractmethod
    def _run[T](self, operation: Operation[T], timeout: float | None) -> T: ...

    @abstractmethod
    def _paged_items[T](self, pages: Pages[T], timeout: float | None) -> Generator[T]: ...

    @abstractmethod
    def _scan(self, walk: Walk[Any], timeout: float | None) -> Generator[Entry]: ...

    def _count(self, pages: CountPages, timeout: float | None) -> int:
        total = 0
        while not pages.finished:
            total += self._run(pages.page(), timeout)
        return total

    def range(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest | MembershipTest] = (),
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
        filter: return only the documents that pass all of these tests, such as `[field("/age", ">=", 18)]`, or the
        membership tests `field_contains`, `field_contains_any` and `field_one_of`.
        fields: replace each value with an object that maps these JSON Pointers to their parts.
        page_size: the number of entries per page. Defaults to the server's page size.
        consistency: with "snapshot", all pages are read at one point in time.
        timeout: the time limit in seconds for each page.
        """
        request = queries.request(
            prefix, start, end, filter, consistency, reverse=reverse, keys_only=keys_only, fields=fields
        )
        return self._paged_items(Walk(as_range(request), limit, page_size), timeout)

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
        delimiter. Prefixes count towards `limit`, and `filter` applies only to entries. It cannot test membership.
        """
        request = queries.request(
            prefix, start, end, filter, consistency, reverse=reverse, keys_only=keys_only, fields=fields
        )
        return self._paged_items(FolderPages(request, delimiter, limit, page_size), timeout)

    def count(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        filter: Iterable[FieldTest | MembershipTest] = (),
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> int:
        """Counts the keys that `range` would return. The server counts in pages, and `timeout` applies to each page."""
        request = queries.request(prefix, start, end, filter, consistency)
        return self._count(CountPages(as_count(request)), timeout)

    def scan(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        filter: Iterable[FieldTest | MembershipTest] = (),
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
        request = queries.request(
            prefix, start, end, filter, consistency, reverse=reverse, keys_only=keys_only, fields=fields
        )
        return self._scan(Walk(as_range(request), limit), None if timeout is None else arguments.timeout(timeout))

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
        """Like `range`, but can also order by fields.

        order_by: order by the part at this JSON Pointer, and then by key. Without a suitable index, it raises a
        `KvError` with code FAILED_PRECONDITION, whose `metadata` has the `command` that creates the index, or the name
        of the `index` that is still building.
        as_time: the JSON Pointers whose RFC 3339 strings are ordered as instants. A test with a time as its operand
        compares instants in any case.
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
        return self._paged_items(Walk(request, limit, page_size), timeout)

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
        return self._count(CountPages(request), timeout)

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
        return self._run(queries.explain(Walk(request, limit, page_size).next_request()), timeout)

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

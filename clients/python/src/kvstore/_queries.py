"""The operations and results of QueryService: queries and index management.

This module does no I/O and does not sleep.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from kvstore import _arguments as arguments
from kvstore._entry import Entry, entry
from kvstore._operations import Consistency, Operation, _consistency, _lower_bound, _read
from kvstore.v1 import kv_pb2
from kvstore.v1.kv_pb2 import FieldTest, MembershipTest


@dataclass(frozen=True, slots=True)
class QueryPage:
    """One page of a query."""

    #: The matching entries. A page may be empty although another page follows.
    entries: tuple[Entry, ...]
    #: The `page_token` of the next page; `None` on the last page.
    next_page_token: str | None


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """How the first page of a query was read."""

    #: The names of the indexes that were used.
    indexes: tuple[str, ...]
    #: The number of shards that were read.
    shards_read: int
    #: The number of those shards that scanned the key range instead of using an index.
    shards_scanned: int
    #: Why a shard used no index; empty if `shards_scanned` is 0.
    scan_reason: str
    #: The number of documents that were read to produce the page.
    rows_examined: int
    #: The number of entries in the page.
    rows_returned: int

    # These counts do not affect equality, because they vary with compaction.
    #: The number of index entries that were read, including the planner's probes.
    entries_examined: int = field(default=0, kw_only=True, compare=False)
    #: The number of deleted, expired or overwritten rows that were skipped.
    rows_skipped: int = field(default=0, kw_only=True, compare=False)

    #: The command that creates an index for this query; empty if no further index would help.
    advice: str = field(default="", kw_only=True, compare=False)


@dataclass(frozen=True, slots=True)
class IndexInfo:
    """A secondary index, the progress of its build, and its size and use.

    The size and use do not affect equality. They are `None` if they are unknown, or if the user may not see them.
    """

    name: str
    #: The prefix of the keys that the index covers.
    prefix: str
    #: The indexed fields, as field expressions.
    fields: tuple[str, ...]
    #: The number of leading key segments that name a partition, or 0 if the index has no partitions.
    segments: int
    #: The character that ends a segment; empty if `segments` is 0.
    delimiter: str
    #: True if every shard has reported that its build is complete.
    ready: bool
    shards: int
    shards_ready: int
    #: The number of shards that did not respond, and whose progress is therefore unknown.
    shards_unavailable: int
    #: The number of existing documents that the build has indexed.
    documents_backfilled: int
    #: The estimated size of the index, for one replica of each shard.
    size_bytes: int | None = field(default=None, kw_only=True, compare=False)
    #: The number of pages that the index has served, on all nodes since each node started.
    reads: int | None = field(default=None, kw_only=True, compare=False)
    #: The Unix time of the last of those reads, in milliseconds.
    last_read_ms: int | None = field(default=None, kw_only=True, compare=False)
    #: The pattern of the keys that the index covers, if any. `prefix` is then the text before the first wildcard.
    pattern: str = field(default="", kw_only=True)


def request(
    prefix: str | None,
    start: str | None,
    end: str | None,
    filter: Iterable[FieldTest | MembershipTest],
    consistency: Consistency,
    *,
    ignore_case: Iterable[str] = (),
    as_time: Iterable[str] = (),
    index: str | None = None,
    order_by: str | None = None,
    sort: Iterable[str] = (),
    reverse: bool = False,
    keys_only: bool = False,
    fields: Iterable[str] = (),
    limit: int | None = None,
    page_token: str | None = None,
) -> kv_pb2.QueryRequest:
    """Validates the arguments of a query, and returns the request for one page."""
    built = kv_pb2.QueryRequest(
        prefix=arguments.optional_text("prefix", prefix) or "",
        start_key=arguments.optional_text("start", start) or "",
        end_key=arguments.optional_text("end", end) or "",
        consistency=_consistency(consistency),
        order_by=arguments.optional_text("order_by", order_by),
        sort=arguments.texts("sort", sort),
        ignore_case=arguments.texts("ignore_case", ignore_case),
        as_time=arguments.texts("as_time", as_time),
        index=arguments.optional_text("index", index) or "",
        reverse=arguments.flag("reverse", reverse),
        keys_only=arguments.flag("keys_only", keys_only),
        fields=arguments.texts("fields", fields),
        limit=arguments.whole("limit", limit),
        page_token=arguments.optional_text("page_token", page_token) or "",
    )

    if not isinstance(filter, Iterable):
        raise arguments.wrong_type("filter", "an iterable of FieldTest or MembershipTest", filter)
    for position, test in enumerate(filter):
        if isinstance(test, FieldTest):
            built.filter.append(test)
        elif isinstance(test, MembershipTest):
            built.membership.append(test)
        else:
            raise arguments.wrong_type(f"filter[{position}]", "FieldTest or MembershipTest", test)
    return built


def page(request: kv_pb2.QueryRequest) -> Operation[QueryPage]:
    """Reads one page."""
    return _query(
        request, lambda response: QueryPage(tuple(map(entry, response.items)), response.next_page_token or None)
    )


def explain(request: kv_pb2.QueryRequest) -> Operation[QueryPlan]:
    """Reads one page. The result is its plan."""
    request.explain = True
    return _query(request, _plan)


def create_index(
    name: str,
    prefix: str | None,
    pattern: str | None,
    fields: Iterable[str],
    segments: int | None,
    delimiter: str | None,
) -> Operation[IndexInfo]:
    """Creates an index without waiting for its build. It is idempotent, so it needs no request id."""
    if prefix is None and not pattern:
        raise TypeError('create_index needs a prefix or a pattern; prefix="" covers all keys')

    request = kv_pb2.CreateIndexRequest(
        name=arguments.text("name", name),
        prefix=arguments.optional_text("prefix", prefix) or "",
        pattern=arguments.optional_text("pattern", pattern) or "",
        fields=arguments.texts("fields", fields),
        segments=arguments.whole("segments", segments) or 0,
        delimiter=arguments.optional_text("delimiter", delimiter) or "",
    )
    return Operation("create_index", request, _created_index, write=True)


def list_indexes() -> Operation[list[IndexInfo]]:
    """Lists the indexes."""
    request = kv_pb2.ListIndexesRequest()
    return Operation("list_indexes", request, lambda response: [_index(each) for each in response.indexes])


def drop_index(name: str) -> Operation[bool]:
    """Drops an index. The result is whether it existed."""
    request = kv_pb2.DropIndexRequest(name=arguments.text("name", name))
    return Operation("drop_index", request, lambda response: bool(response.dropped), write=True)


def _query[T](request: kv_pb2.QueryRequest, decode: Callable[[kv_pb2.QueryResponse], T]) -> Operation[T]:
    """Reads one page."""
    return _read("query", request, decode, _lower_bound(request))


def _plan(response: kv_pb2.QueryResponse) -> QueryPlan:
    plan = response.plan
    return QueryPlan(
        indexes=tuple(plan.indexes),
        shards_read=plan.shards_read,
        shards_scanned=plan.shards_scanned,
        scan_reason=plan.scan_reason,
        rows_examined=plan.rows_examined,
        rows_returned=len(response.items),
        entries_examined=plan.entries_examined,
        rows_skipped=plan.rows_skipped,
        advice=plan.advice,
    )


def _created_index(response: kv_pb2.CreateIndexResponse) -> IndexInfo:
    if response.warning:
        logging.getLogger("kvstore").warning("index %r: %s", response.index.name, response.warning)
    return _index(response.index)


def _index(index: kv_pb2.Index) -> IndexInfo:
    return IndexInfo(
        name=index.name,
        prefix=index.prefix,
        pattern=index.pattern,
        fields=tuple(index.fields),
        segments=index.segments,
        delimiter=index.delimiter,
        ready=index.ready,
        shards=index.shards,
        shards_ready=index.shards_ready,
        shards_unavailable=index.shards_unavailable,
        documents_backfilled=index.documents_backfilled,
        size_bytes=index.size_bytes if index.HasField("size_bytes") else None,
        reads=index.reads if index.HasField("reads") else None,
        last_read_ms=index.last_read_ms if index.HasField("last_read_ms") else None,
    )

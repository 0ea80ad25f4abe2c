"""Cursors over the pages of ranges, queries and counts. This module does no I/O."""

from collections.abc import Callable
from copy import copy
from typing import Any

from kvstore import _arguments as arguments
from kvstore._entry import Entry, entry
from kvstore._operations import Consistency, Operation, _consistency, _lower_bound, _read
from kvstore.v1.kv_pb2 import CountRequest, QueryRequest, RangeRequest

#: The server's default page size, unless its operator has changed it.
PAGE_SIZE_USUAL = 1_000


def as_range(query: QueryRequest) -> RangeRequest | QueryRequest:
    """Returns the request of `range`, which is a query only if it has a membership test."""
    if query.membership:
        return query
    return RangeRequest(**_selection(query), reverse=query.reverse, keys_only=query.keys_only, fields=query.fields)


def as_count(query: QueryRequest) -> CountRequest | QueryRequest:
    """Like `as_range`, for `count`."""
    return query if query.membership else CountRequest(**_selection(query))


def _selection(query: QueryRequest) -> dict[str, Any]:
    bounds = {name: getattr(query, name) or None for name in ("prefix", "start_key", "end_key")}
    return {**bounds, "filter": query.filter, "consistency": query.consistency}


class Walk[Request: RangeRequest | QueryRequest]:
    """A cursor over the entries of a range or a query."""

    def __init__(self, request: Request, limit: int | None, page_size: int | None = None) -> None:
        self._request = request
        self._limit = arguments.whole("limit", limit, arguments.U64_MAX)
        self._page_size = arguments.whole("page_size", page_size)
        self._left = self._limit
        #: True if nothing follows the last read entry.
        self.finished = False

    def reads_at(self, consistency: Consistency) -> bool:
        """True if the pages have this consistency level."""
        return self._request.consistency == _consistency(consistency)

    def restart(self, consistency: Consistency) -> None:
        """Moves the cursor to the beginning, and sets the consistency level of its pages."""
        self._request.consistency = _consistency(consistency)
        self._request.page_token = ""
        self._left = self._limit
        self.finished = False

    def next_request(self, size: int | None = None) -> Request:
        """Returns the request of the next page. `size` overrides the page size."""
        size = size or self._page_size
        if self._left is not None and self._left < (PAGE_SIZE_USUAL if size is None else size):
            size = self._left

        request = copy(self._request)
        if size is not None:
            request.limit = size
        return request

    def page(self, size: int | None = None) -> Operation[list[Entry]]:
        """Reads the next page. `size` overrides the page size."""
        return self.read(self.next_request(size), lambda response: list(map(entry, response.items)))

    def read[T](self, request: Request, decode: Callable[[Any], list[T]]) -> Operation[list[T]]:
        """Sends the result of `next_request`, and moves the cursor past the items that `decode` returns."""

        def advance(response: Any) -> list[T]:
            items = decode(response)[: self._left]
            if self._left is not None:
                self._left -= len(items)
            self._request.page_token = response.next_page_token
            self.finished = not response.next_page_token or self._left == 0
            return items

        return _read("query" if isinstance(request, QueryRequest) else "range", request, advance, _lower_bound(request))


class FolderPages:
    """A cursor over one folder level of a range."""

    def __init__(self, query: QueryRequest, delimiter: str, limit: int | None, page_size: int | None) -> None:
        if not arguments.text("delimiter", delimiter):
            raise ValueError("delimiter is empty; use range to list all keys")
        request = as_range(query)
        if not isinstance(request, RangeRequest):
            raise TypeError("filter must have only FieldTest, not MembershipTest; use range for a membership test")

        request.delimiter = delimiter
        self._reverse = request.reverse
        self._walk = Walk(request, limit, page_size)

    @property
    def finished(self) -> bool:
        """True after the last page."""
        return self._walk.finished

    def page(self) -> Operation[list[Entry | str]]:
        """Reads the next page of entries and common prefixes, merged in key order."""
        return self._walk.read(self._walk.next_request(), self._merge)

    def _merge(self, response: Any) -> list[Entry | str]:
        items: list[Entry | str] = [*map(entry, response.items), *response.prefixes]
        # Code point order equals the server's order of UTF-8 bytes.
        return sorted(items, key=lambda item: item if isinstance(item, str) else item.key, reverse=self._reverse)


class CountPages:
    """A cursor over the partial counts of a range or a query."""

    def __init__(self, request: CountRequest | QueryRequest) -> None:
        self._request = request
        self._method = "count"
        if isinstance(request, QueryRequest):
            self._method = "query"
            request.count_only = True
        self.finished = False

    def page(self) -> Operation[int]:
        """Counts the next page."""
        return _read(self._method, self._request, self._decode, _lower_bound(self._request))

    def _decode(self, response: Any) -> int:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return int(response.count)

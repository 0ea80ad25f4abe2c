"""The operation and the results of AggregationService.

This module does no I/O and does not sleep.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from kvstore import _arguments as arguments
from kvstore._operations import Operation, _lower_bound, _read
from kvstore.v1 import kv_pb2


@dataclass(frozen=True, slots=True, kw_only=True)
class FieldTotals:
    """The totals of one field in one group."""

    #: The number of values in the totals.
    count: int
    #: The number of documents in which the field is missing or not a number (with `as_time`: not a time).
    skipped: int
    #: The exact sum; `None` for times.
    sum: Decimal | None
    #: The least number, or the earliest time as an RFC 3339 string; `None` if `count` is 0.
    min: Decimal | str | None
    #: The greatest number, or the latest time, likewise.
    max: Decimal | str | None
    #: The average, with up to 34 significant digits; `None` for times, and if `count` is 0.
    average: Decimal | None


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregateGroup:
    """The totals of the documents that share a value."""

    #: The part at `group_by` as JSON text; `None` for the documents that lack the part, and without `group_by`.
    text: str | None
    #: The number of documents.
    count: int
    #: The totals of each requested JSON Pointer.
    fields: Mapping[str, FieldTotals]

    @property
    def value(self) -> Any:
        """The decoded `text`, with a `Decimal` in place of a `float`. Both null and a missing part are `None`."""
        return None if self.text is None else json.loads(self.text, parse_float=Decimal)


class AggregatePages:
    """A cursor over the pages of an aggregation, of which only the last has groups."""

    def __init__(self, query: kv_pb2.QueryRequest, group_by: str | None) -> None:
        self._request = kv_pb2.AggregateRequest(
            prefix=query.prefix,
            start_key=query.start_key,
            end_key=query.end_key,
            filter=query.filter,
            membership=query.membership,
            fields=query.fields,
            group_by=arguments.optional_text("group_by", group_by),
            consistency=query.consistency,
            ignore_case=query.ignore_case,
            as_time=query.as_time,
            index=query.index,
        )
        self.finished = False

    def page(self) -> Operation[list[AggregateGroup]]:
        """Reads the next page."""
        return _read("aggregate", self._request, self._decode, _lower_bound(self._request))

    def _decode(self, response: kv_pb2.AggregateResponse) -> list[AggregateGroup]:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return [_group(group) for group in response.groups]


def _group(group: kv_pb2.AggregateGroup) -> AggregateGroup:
    fields = {totals.pointer: _totals(totals) for totals in group.fields}
    return AggregateGroup(text=group.value or None, count=group.count, fields=fields)


def _totals(totals: kv_pb2.FieldTotals) -> FieldTotals:
    return FieldTotals(
        count=totals.count,
        skipped=totals.skipped,
        sum=_number(totals.sum),
        min=_number_or_time(totals.min),
        max=_number_or_time(totals.max),
        average=_number(totals.average),
    )


def _number(text: str) -> Decimal | None:
    return Decimal(text) if text else None


def _number_or_time(text: str) -> Decimal | str | None:
    # A time stays a string, because `datetime` has neither nanoseconds nor leap seconds.
    return str(json.loads(text)) if text.startswith('"') else _number(text)

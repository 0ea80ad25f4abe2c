"""The orders, queries and expected results of the part `totals` of benches/indexes.py."""

import json
import random
import string
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cache

PREFIX = "orders/"
# Primes, so that the fields are independent.
TENANTS = 97
REGIONS = 11
CUSTOMERS = 997

# The number of orders and the sum of their totals, for each group.
Totals = dict[str, tuple[int, Decimal]]


def fields_of(position: int) -> dict[str, str]:
    status = "open" if position % 100 == 0 else ("paid", "shipped", "closed")[position % 3]
    return {"status": status, "region": f"r{position % REGIONS}", "customer": f"c{position % CUSTOMERS}"}


def total_of(position: int) -> Decimal:
    return Decimal(position * 7919 % 100_003).scaleb(-2)


@cache
def letters() -> str:
    return "".join(random.Random(0).choices(string.ascii_lowercase, k=1 << 20))


def order(position: int, size: int) -> tuple[str, str]:
    """Returns a key and a document of about `size` bytes. The padding comes first, and compresses to half its size."""
    members = f'"created": {position}, "total": {total_of(position)}, {json.dumps(fields_of(position))[1:-1]}'
    start = position * 104_729 % (len(letters()) - size)
    padding = letters()[start : start + (size - len('{"bio": "", }') - len(members)) // 2]
    return f"{PREFIX}t{position % TENANTS}/{position:010}", f'{{"bio": "{padding}{padding}", {members}}}'


@dataclass
class Case:
    """One aggregation of the field `total`, in the form for each system."""

    name: str
    group_by: str
    selects: Callable[[int], bool]
    selection: dict[str, object]
    condition: str
    # The index that PostgreSQL must use, if any.
    index: str | None = None

    def request(self) -> dict[str, object]:
        return {"prefix": PREFIX, "fields": ["/total"], "groupBy": f"/{self.group_by}", **self.selection}

    def sql(self, table: str) -> str:
        return f"SELECT doc->>'{self.group_by}', count(*), sum((doc->'total')::numeric) FROM {table} WHERE {self.condition} GROUP BY 1 ORDER BY 1"

    def expected(self, orders: int) -> Totals:
        groups: dict[str, list[Decimal]] = defaultdict(list)
        for position in filter(self.selects, range(orders)):
            groups[fields_of(position)[self.group_by]].append(total_of(position))
        return {value: (len(totals), sum(totals, Decimal())) for value, totals in groups.items()}


CASES = (
    Case(
        "One tenant by status",
        "status",
        lambda position: position % TENANTS == 7,
        {"prefix": f"{PREFIX}t7/"},
        f"key >= '{PREFIX}t7/' AND key < '{PREFIX}t70'",
        "pkey",
    ),
    Case(
        "Open orders by region",
        "region",
        lambda position: fields_of(position)["status"] == "open",
        {"filter": [{"pointer": "/status", "equal": "open"}]},
        "doc->>'status' = 'open'",
        "status",
    ),
    Case("All orders by status", "status", lambda _: True, {}, "true"),
    Case("All orders by customer", "customer", lambda _: True, {}, "true"),
)
COVERED_CASE = replace(CASES[1], index="status-region-total")

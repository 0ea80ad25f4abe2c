"""An application written for release 0.4.0. Never edit it: if it fails, fix the client."""

import asyncio

from kvstore import AsyncClient, Client, field_contains, field_one_of
from kvstore.errors import KvError


def indexes(kv: Client) -> None:
    kv.batch_put(
        {
            "order/1": {"total": 30, "tags": ["gift"]},
            "order/2": {"total": 10, "tags": []},
            "order/3": {"total": 20, "tags": ["gift"]},
        }
    )

    try:
        kv.query_page(prefix="order/", order_by="/total")
        raise AssertionError("an ordered query succeeded without an index")
    except KvError as error:
        assert "command" in error.metadata

    kv.create_index("by-total", prefix="order/", fields=["/total"])
    assert [index.name for index in kv.list_indexes()] == ["by-total"]
    assert list(kv.explain(prefix="order/", order_by="/total").indexes) == ["by-total"]
    assert kv.query_count(prefix="order/", filter=[field_one_of("/total", [10, 30])]) == 2

    first = kv.query_page(prefix="order/", order_by="/total", limit=2)
    second = kv.query_page(prefix="order/", order_by="/total", page_token=first.next_page_token)
    assert [entry.key for entry in second.entries] == ["order/1"]


async def coroutines() -> None:
    async with AsyncClient(timeout=60) as kv:
        gifts = kv.query(prefix="order/", order_by="/total", filter=[field_contains("/tags", "gift")])
        assert [entry.key async for entry in gifts] == ["order/3", "order/1"]
        assert await kv.drop_index("by-total")


with Client(timeout=60) as client:
    indexes(client)
asyncio.run(coroutines())

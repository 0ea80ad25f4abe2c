"""An application written for release 0.5.0. Never edit it: if it fails, fix the client."""

from kvstore import Client, descending, each, field_contains, nocase

with Client(timeout=60) as kv:
    kv.batch_put(
        {
            "book/1": {"year": 1990, "title": "b", "tags": ["Rust"]},
            "book/2": {"year": 2020, "title": "c", "tags": []},
            "book/3": {"year": 1990, "title": "a", "tags": ["RUST"]},
        }
    )
    kv.create_index("newest", prefix="book/", fields=[descending("/year"), "/title"])
    kv.create_index("tagged", prefix="book/", fields=[nocase(each("/tags"))])

    newest = kv.query(prefix="book/", sort=["-/year", "/title"])
    assert [entry.key for entry in newest] == ["book/2", "book/3", "book/1"]

    tagged = [field_contains("/tags", "rust")]
    assert kv.query_count(prefix="book/", filter=tagged, ignore_case=["/tags"], index="tagged") == 2
    assert [index.reads is not None for index in kv.list_indexes()] == [True, True]

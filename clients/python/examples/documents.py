"""Partial updates and queries on JSON documents. Needs a server, by default at 127.0.0.1:9090."""

from kvstore import Client, field

PREFIX = "examples/people/"

with Client() as kv:
    kv.put(f"{PREFIX}ada", {"name": "Ada", "age": 35, "tags": []}, ttl=60)
    kv.put(f"{PREFIX}guests/bob", {"name": "Bob", "age": 17}, ttl=60)

    kv.merge_patch(f"{PREFIX}ada", {"age": 36})
    kv.json_patch(f"{PREFIX}ada", [{"op": "add", "path": "/tags/-", "value": "admin"}])
    if tags := kv.get(f"{PREFIX}ada", pointer="/tags"):
        print("tags:", tags.text)

    for entry in kv.range(prefix=PREFIX, filter=[field("/age", ">=", 18)], fields=["/name", "/age"]):
        print("adult:", entry.text)
    print("people:", kv.count(prefix=PREFIX))
    print("folders:", *(item for item in kv.list_folder(prefix=PREFIX) if isinstance(item, str)))

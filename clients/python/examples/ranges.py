"""Key ranges: paging, bounds, order and scans. Needs a server, by default at 127.0.0.1:9090."""

from kvstore import Client


def main() -> None:
    with Client() as kv:
        kv.batch_put({f"examples/day/{day:02}": {"day": day} for day in range(1, 32)})

        week = kv.range(start="examples/day/01", end="examples/day/08")
        print("first week:", [entry.json()["day"] for entry in week])

        newest = kv.range(prefix="examples/day/", reverse=True, limit=3)
        print("newest:", [entry.json()["day"] for entry in newest])

        # Pages are fetched on demand, so leaving the loop stops fetching.
        for entry in kv.range(prefix="examples/day/", page_size=10):
            if entry.json()["day"] == 15:
                print("found:", entry.key)
                break

        # A scan reads one state of the store, however many pages the range has.
        print("days:", sum(1 for _ in kv.scan(prefix="examples/day/", keys_only=True)))

        for entry in kv.range(prefix="examples/day/", keys_only=True):
            kv.delete(entry.key)


if __name__ == "__main__":
    main()

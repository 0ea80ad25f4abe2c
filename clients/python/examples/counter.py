"""A counter that loses no updates under concurrent increments. Needs a server, by default at 127.0.0.1:9090."""

from concurrent.futures import ThreadPoolExecutor

from kvstore import Client, add


def count_visit(kv: Client) -> int | None:
    """Adds 1 and returns the new count. The request id makes retries idempotent."""
    return kv.txn(do=[add("examples/visits")]).results[0].sum


def main() -> None:
    with Client() as kv:
        with ThreadPoolExecutor(8) as callers:
            sums = list(callers.map(lambda _: count_visit(kv), range(100)))
        print("visits:", max(each or 0 for each in sums))
        print("every visit has a number of its own:", len(set(sums)) == 100)
        kv.delete("examples/visits")


if __name__ == "__main__":
    main()

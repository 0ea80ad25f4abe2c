"""A cache that mirrors a prefix, so reads need no network call. Needs a server, by default at 127.0.0.1:9090."""

import threading
import time
from typing import Any

from kvstore import Client, Entry, KvError

PREFIX = "examples/settings/"


class Cache:
    """The entries under a prefix. `complete` is set once all are loaded."""

    def __init__(self, kv: Client, prefix: str) -> None:
        self.entries: dict[str, Entry] = {}
        self.complete = threading.Event()
        #: Why the cache follows no more.
        self.failure: Exception | None = None
        threading.Thread(target=self._follow, args=(kv, prefix), daemon=True).start()

    def _follow(self, kv: Client, prefix: str) -> None:
        entries: dict[str, Entry] = {}
        try:
            for change in kv.watch(prefix=prefix, state=True, progress=True):
                if change.kind == "reset":
                    entries = {}  # Readers keep the old entries until the new ones are complete.
                elif change.kind == "progress":
                    self.entries = entries
                    self.complete.set()
                else:
                    change.apply_to(entries)
            self.failure = RuntimeError("the client is closed")
        except (KvError, RuntimeError) as error:  # The watch was rejected, or the client was already closed.
            self.failure = error

    def values(self) -> dict[str, Any]:
        """Returns the values, keyed without the prefix."""
        return {key.removeprefix(PREFIX): entry.json() for key, entry in sorted(self.entries.copy().items())}


def main() -> None:
    with Client() as kv:
        kv.put(PREFIX + "color", "red")
        cache = Cache(kv, PREFIX)
        cache.complete.wait(10)
        print("at first:", cache.values())

        kv.put(PREFIX + "size", 7)
        kv.put(PREFIX + "color", "blue", ttl=1)
        while cache.values() != {"color": "blue", "size": 7}:
            time.sleep(0.01)
        print("changed:", cache.values())
        while "color" in cache.values():
            time.sleep(0.01)
        print("expired:", cache.values())
        kv.delete(PREFIX + "size")


if __name__ == "__main__":
    main()

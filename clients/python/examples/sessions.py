"""Pipelines many operations on one stream. Needs a server, by default at 127.0.0.1:9090."""

import asyncio

from kvstore import AsyncClient, Client, VersionMismatch


def with_threads() -> None:
    with Client() as kv, kv.session() as session:
        stored = [session.put(f"examples/session/{number:04}", number) for number in range(1_000)]
        print("stored:", sum(1 for future in stored if future.result() > 0))

        # An operation's error is reported through its future and does not affect the others.
        refused = session.put("examples/session/0000", "new", if_unchanged=None)
        print("refused:", isinstance(refused.exception(), VersionMismatch))

        found = session.get("examples/session/0999").result()
        print("last:", found.json() if found else None)


async def with_asyncio() -> None:
    async with AsyncClient() as kv, kv.session() as session:
        removed = await asyncio.gather(*(session.delete(f"examples/session/{number:04}") for number in range(1_000)))
        print("removed:", sum(removed))


if __name__ == "__main__":
    with_threads()
    asyncio.run(with_asyncio())

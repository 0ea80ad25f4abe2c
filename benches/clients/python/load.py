"""The closed-loop load generator of the benchmark; see Generator in __main__.py. Its first argument is `asyncio` or `threads`."""

import asyncio
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis
import redis.asyncio
from kvstore import AsyncClient, Client

KEY_COUNT = 10_000
KEYS = [f"key/{index:012}" for index in range(KEY_COUNT)]
VALUES = Path(os.environ["VALUES_FILE"]).read_text().split()
VARIANT, LIBRARY, *ADDRESSES = sys.argv[1:]
IS_ASYNC = VARIANT == "asyncio"


def connect() -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Returns the library's put and get."""
    client: Any
    if LIBRARY == "redis-py":
        # Each caller needs a connection, and by default calls fail beyond 100 connections.
        options: dict[str, Any] = {"decode_responses": True, "max_connections": sys.maxsize}
        url = f"redis://{ADDRESSES[0]}"
        if security := os.environ.get("KVSTORE_SECURITY_DIR"):
            url, options["ssl_ca_certs"] = f"rediss://{ADDRESSES[0]}", f"{security}/ca.crt"
        client = (redis.asyncio if IS_ASYNC else redis).Redis.from_url(url, **options)
        return client.set, client.get

    client = (AsyncClient if IS_ASYNC else Client)(ADDRESSES, pipeline=LIBRARY != "kvstore-unary")
    return client.put_text, client.get


def check(index: int, found: Any) -> None:
    if (found if LIBRARY == "redis-py" else found.text) != VALUES[index]:
        sys.exit(f"read a wrong value for {KEYS[index]}")


def random_keys(deadline: float) -> Iterator[int]:
    while time.monotonic() < deadline:
        yield random.randrange(KEY_COUNT)


async def main() -> None:
    put, get = connect()
    pool = ThreadPoolExecutor(1_024)

    async def in_task(workload: str, indexes: Iterator[int]) -> int:
        calls = 0
        for index in indexes:
            if workload == "put":
                await put(KEYS[index], VALUES[index])
            else:
                check(index, await get(KEYS[index]))
            calls += 1
        return calls

    def in_thread(workload: str, indexes: Iterator[int]) -> int:
        calls = 0
        for index in indexes:
            if workload == "put":
                put(KEYS[index], VALUES[index])
            else:
                check(index, get(KEYS[index]))
            calls += 1
        return calls

    async def run(workload: str, callers: list[Iterator[int]]) -> int:
        loop = asyncio.get_running_loop()
        running = (in_task(workload, it) if IS_ASYNC else loop.run_in_executor(pool, in_thread, workload, it) for it in callers)
        return sum(await asyncio.gather(*running))

    await run("put", [iter(range(first, KEY_COUNT, 64)) for first in range(64)])
    print("ready", flush=True)

    while line := await asyncio.to_thread(sys.stdin.readline):
        workload, milliseconds, callers = line.split()
        start = time.monotonic()
        calls = await run(workload, [random_keys(start + int(milliseconds) / 1000) for _ in range(int(callers))])
        print(calls, time.monotonic() - start, flush=True)


asyncio.run(main())

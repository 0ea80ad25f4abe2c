"""Prefix caches: in-memory copies of a prefix that a watch keeps current. See `clients/SPECIFICATION.md`."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Iterator
from contextlib import aclosing, closing, contextmanager
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore import _deferred as deferred
from kvstore import _green as green
from kvstore._clock import monotonic
from kvstore._entry import Entry
from kvstore._fork import FORKS
from kvstore._locking import LOGGER
from kvstore._loops import check_loop
from kvstore._mirror import CacheOptions, Mirror, Update
from kvstore.errors import DeadlineExceeded

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore._client import Client

CLOSED = "the cache is closed"
LOOP_ENDED = "the cache is closed because its event loop has ended; create one cache for each loop"


@contextmanager
def _callback_errors(key: str) -> Iterator[None]:
    """Wraps the exception of a callback, so that a reader of the cache cannot mistake it for its own."""
    try:
        yield
    except Exception as error:
        raise RuntimeError(f"on_change failed for key {key!r} with {error!r}; open a new cache") from error


class BaseCache:
    """The reads, which both caches share. They raise once the watch has failed, or the cache or client is closed."""

    def __init__(self, client: Client | AsyncClient, options: CacheOptions) -> None:
        self._endpoints = client._endpoints
        self._options = options
        self._mirror = Mirror(options)
        self._closed = False
        self._check_open()

    def get(self, key: str) -> Entry | None:
        """Returns the entry, or `None` if the key is missing or fails the filter. `key` includes the prefix."""
        if not arguments.text("key", key).startswith(self._options.prefix):
            raise ValueError(f"key {key!r} is outside the cached prefix {self._options.prefix!r}")
        entries = self._read()
        with self._mirror.lock:
            return entries.get(key)

    def entries(self) -> list[Entry]:
        """Returns a copy of all entries, in key order."""
        entries = self._read()
        with self._mirror.lock:
            copy = list(entries.values())
        return sorted(copy, key=lambda entry: entry.key)

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        entries = self._read()
        with self._mirror.lock:
            return len(entries)

    @property
    def age(self) -> float:
        """Seconds since the cache was last known to be current. It exceeds about 30 only during an outage."""
        self._read()
        return monotonic() - self._mirror.progress_time

    def _timed_out(self) -> DeadlineExceeded:
        """Returns the error of a load that timed out, and fails over, because the node may have frozen partway."""
        error = self._options.timed_out()
        if (endpoint := self._mirror.watching.endpoint) is not None:
            self._endpoints.failed(endpoint, error)
        return error

    def _fail(self, mirror: Mirror, error: Exception) -> None:
        # An application that relies on the callback may never read the cache, and would not see the error.
        if mirror.reported is not None and mirror.failure is None:
            LOGGER.error("the cache of %r has stopped", self._options.prefix, exc_info=error)
        mirror.fail(error)

    def _check_open(self) -> None:
        FORKS.check()
        self._endpoints.check()
        if self._closed:
            raise RuntimeError(CLOSED)

    def _read(self) -> dict[str, Entry]:
        self._check_open()
        return self._mirror.read()


class Cache(BaseCache):
    """A thread-safe prefix cache, created by `Client.cache`. Call `close`, or use it as a context manager."""

    def __init__(self, client: Client, options: CacheOptions) -> None:
        green.check_background_stream("a cache")
        if inspect.iscoroutinefunction(options.on_change):
            raise TypeError("on_change is an async function, which Client cannot run; use a plain one, or AsyncClient")

        super().__init__(client, options)
        self._client = client
        #: In a forked child, the state that the parent's callback has seen.
        self._inherited: dict[str, Entry] | None = None
        self._loading = threading.Lock()
        #: False until a thread of this process has loaded the state.
        self._loaded = False
        FORKS.follow(self)
        self._read()

    def __enter__(self) -> Cache:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the watch and drops the entries. Later reads raise `RuntimeError`."""
        self._closed = True
        self._stop()

    def _stop(self) -> None:
        mirror = self._mirror
        mirror.fail(RuntimeError(CLOSED))
        with FORKS:
            mirror.watching.stop()

    def _read(self) -> dict[str, Entry]:
        if not self._loaded:
            deadline = monotonic() + self._options.timeout
            with self._loading:
                if not self._loaded:
                    self._load(deadline)
        return super()._read()

    def _load(self, deadline: float) -> None:
        # Replace the mirror before the check, so that a concurrent `close` either stops it or fails the check.
        mirror = self._mirror = Mirror(self._options, self._inherited)
        self._check_open()
        ready = threading.Event()
        try:
            threading.Thread(target=self._follow, args=(mirror, ready), name="kvstore-cache", daemon=True).start()
            if not ready.wait(min(deadline - monotonic(), threading.TIMEOUT_MAX)):
                raise self._timed_out()
            super()._read()
        except BaseException:
            self._stop()
            raise
        self._loaded = True
        self._inherited = None

    def _follow(self, mirror: Mirror, ready: threading.Event) -> None:
        try:
            with closing(self._client._watch(mirror.watching)) as changes:
                for change in changes:
                    if mirror.failure is not None:
                        break
                    updates = mirror.apply(change)
                    if change.kind == "progress":
                        ready.set()
                    for update in updates:
                        self._notify(mirror, update)
        except Exception as error:
            self._fail(mirror, error)
        finally:
            mirror.fail(RuntimeError(CLOSED))
            ready.set()

    def _notify(self, mirror: Mirror, update: Update) -> None:
        assert self._options.on_change is not None
        # Wait for the load to return, so that a callback cannot make it fail.
        with self._loading:
            if mirror.failure is not None or self._endpoints.closed:
                return

        with _callback_errors(update[0]):
            result = self._options.on_change(*update)
            if deferred.is_deferred(result):
                raise deferred.rejection("on_change", result)

    def _forked(self) -> object:
        """Makes the next read reload the state, because a forked child does not inherit the thread that updates it."""
        self._loading, self._loaded = threading.Lock(), False
        parents, self._mirror = self._mirror, Mirror(self._options)
        if parents.reported is not None:
            self._inherited = parents.reported
        return parents


class AsyncCache(BaseCache):
    """The asyncio version of `Cache`, which a task updates. Reads are not awaited."""

    def __init__(self, client: AsyncClient, options: CacheOptions) -> None:
        super().__init__(client, options)
        self._ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        #: Delays the first callback until the caller has received the cache.
        self._returned = asyncio.Event()
        self._task = asyncio.create_task(self._follow(client), name="kvstore-cache")

    async def __aenter__(self) -> AsyncCache:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends the watch and drops the entries. Later reads raise `RuntimeError`."""
        running = not (self._task.done() or self._task.get_loop().is_closed())
        if running:
            check_loop(self._task.get_loop(), "cache")

        self._closed = True
        self._mirror.fail(RuntimeError(CLOSED))
        # A callback runs in the task, which cannot wait for itself.
        if running and self._task is not asyncio.current_task():
            self._task.cancel()
            await asyncio.wait([self._task])

    def _read(self) -> dict[str, Entry]:
        if self._task.get_loop().is_closed():
            self._check_open()
            raise RuntimeError(LOOP_ENDED)
        return super()._read()

    async def _load(self) -> AsyncCache:
        try:
            done, _ = await asyncio.wait(
                [self._ready, self._task], timeout=self._options.timeout, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                raise self._timed_out()
            self._read()
        except BaseException:
            await self.close()
            raise
        self._returned.set()
        return self

    async def _follow(self, client: AsyncClient) -> None:
        try:
            async with aclosing(client._watch(self._mirror.watching)) as changes:
                async for change in changes:
                    updates = self._mirror.apply(change)
                    if change.kind == "progress" and not self._ready.done():
                        self._ready.set_result(None)
                    for update in updates:
                        await self._notify(update)
                    if self._closed:
                        break
        except Exception as error:
            self._fail(self._mirror, error)
        finally:
            self._mirror.fail(RuntimeError(CLOSED))

    async def _notify(self, update: Update) -> None:
        assert self._options.on_change is not None
        await self._returned.wait()
        if self._closed or self._endpoints.closed:
            return

        with _callback_errors(update[0]):
            result = self._options.on_change(*update)
            if inspect.isawaitable(result):
                result = await result
            if deferred.is_deferred(result):
                raise deferred.rejection("on_change", result)

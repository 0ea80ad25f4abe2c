"""Locks and leader elections for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore import _green as green
from kvstore._arguments import Ttl
from kvstore._entry import Entry
from kvstore._keep_alive import AsyncLease
from kvstore._locking import CLEANUP_SECONDS, POLL_SECONDS, Acquisition, HolderTracker
from kvstore._operations import GET_RING
from kvstore._revocation import watch_in_task
from kvstore._transact import AsyncTransaction
from kvstore._txn import has_version
from kvstore.errors import KvError, VersionMismatch, lock_lost

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient


class AsyncLock:
    """A held lock, created by `AsyncClient.lock`. Call `release`, or use `async with`.

    Its block raises `LockLost` if the lock did not last until the block's end, unless the block itself raises or has
    called `release`.
    """

    def __init__(self, client: AsyncClient, name: str, token: int, lease: AsyncLease) -> None:
        self._client = client
        #: The lock's key.
        self.name = name
        #: The fencing token, which is greater than that of every earlier holder.
        self.token = token
        #: A transaction condition that holds only while this lock is held.
        self.guard = has_version(name, token)
        #: The lock's own lease. Stop working when it is lost.
        self.lease = lease
        self._is_released = False

    async def __aenter__(self) -> AsyncLock:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if self._is_released:
            return

        was_held = not self.lease.lost
        # The lock expires anyway, and an error here would hide the block's own outcome.
        with suppress(KvError):
            was_held = await self._release(None)
        if not was_held and kind is None:
            raise lock_lost(self.name, "another holder may have run during the block")

    async def transact[T](
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> T:
        """Like `AsyncClient.transact`, but writes nothing and raises `LockLost` unless the lock is still held."""
        return await self._client._transact(function, self.guard, comment, timeout)

    async def release(self, *, timeout: float | None = None) -> None:
        """Releases the lock if it is still held. After an error, the lock expires with its lease."""
        await self._release(timeout)

    async def _release(self, timeout: float | None) -> bool:
        """Returns whether the lock was held until now."""
        self._is_released = True
        if self.lease._closed or self._client._endpoints.closed:
            return False

        self.lease._stop()
        try:
            await self._client.delete(self.name, if_version=self.token, timeout=timeout)
        except VersionMismatch:
            return False
        finally:
            await _discard(self.lease)
        return True


class AsyncLeadership(AsyncLock):
    """The lock that an election's leader holds. Its block never raises `LockLost`, because it usually runs until the loss."""

    async def __aenter__(self) -> AsyncLeadership:
        return self

    async def __aexit__(self, *_: object) -> None:
        with suppress(KvError):
            await self.release()

    async def resign(self, *, timeout: float | None = None) -> None:
        """Releases the lock, so that another candidate becomes the leader."""
        await self.release(timeout=timeout)


class AsyncElection:
    """A leader election on one key, created by `AsyncClient.election`."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self._client = client
        #: The election's key.
        self.name = arguments.text("name", name)

    async def campaign(self, value: object, *, ttl: Ttl | None = None, timeout: float | None = None) -> AsyncLeadership:
        """Waits to become the leader, like `AsyncClient.lock`, and publishes `value`, such as an address."""
        lock = await self._client.lock(self.name, ttl=ttl, value=value, timeout=timeout)
        return AsyncLeadership(self._client, lock.name, lock.token, lock.lease)

    async def leader(self, *, timeout: float | None = None) -> Entry | None:
        """Returns the leader's entry, whose version is its fencing token, or `None` if there is no leader."""
        return await self._client.get(self.name, timeout=timeout)

    def observe(self) -> AsyncGenerator[Entry | None]:
        """Yields the current result of `leader`, and then each change."""
        self._client._endpoints.check()
        return _holders(self._client, HolderTracker(self.name))


async def acquire(client: AsyncClient, acquisition: Acquisition) -> AsyncLock:
    """Acquires a lock. Raises `VersionMismatch` if the lock is held and the acquisition does not wait."""
    while True:
        try:
            if not client._endpoints.lock_ttl:
                await client._run(GET_RING, acquisition.call_timeout())
            lease = await client.lease(acquisition.ttl, timeout=acquisition.call_timeout())
            try:
                acquisition.established = True
                token = await _compete(client, acquisition, lease)
                lease.check()
                watch_in_task(client, acquisition.name, token, lease)
                return AsyncLock(client, acquisition.name, token, lease)
            except BaseException:
                # The put may have been applied, or may still arrive. Ending the lease covers both cases.
                acquisition.abandoned.append(lease.id)
                await _discard(lease)
                raise
        except KvError as error:
            await asyncio.sleep(acquisition.wait_after(error))


async def _compete(client: AsyncClient, acquisition: Acquisition, lease: AsyncLease) -> int:
    """Tries to create the key whenever it is absent. Returns the fencing token."""
    tracker = acquisition.tracker()

    async def put() -> int | None:
        lease.check()
        try:
            return await client._run(acquisition.put(lease.id), acquisition.call_timeout())
        except VersionMismatch as mismatch:
            if not acquisition.waits:
                raise
            tracker.lost_race(mismatch)
            return None

    while (token := await put()) is None:
        # The watch outlasts lost races, because a new one would be the last in the node's queue.
        holders = _poll(client, acquisition) if green.streams_block() else _holders(client, tracker)
        async with aclosing(holders):
            async for holder in holders:
                if holder is None:
                    if (token := await put()) is not None:
                        return token
                    continue
                if holder.lease == lease.id:
                    return holder.version  # A delayed attempt of the put was applied.
                if holder.lease is not None and holder.lease in acquisition.abandoned:
                    await client.revoke_lease(holder.lease, timeout=acquisition.call_timeout())
                acquisition.blocked_by(holder)
    return token


async def _holders(client: AsyncClient, tracker: HolderTracker) -> AsyncGenerator[Entry | None]:
    async with aclosing(client._watch(tracker.watching)) as changes:
        async for change in changes:
            if tracker.update(change):
                yield tracker.holder


async def _poll(client: AsyncClient, acquisition: Acquisition) -> AsyncGenerator[Entry | None]:
    """Replaces `_holders` where a watch would block the greenlets that hold the lock and renew the leases."""
    while True:
        yield await client.get(acquisition.name, timeout=acquisition.call_timeout())
        await asyncio.sleep(POLL_SECONDS)


async def _discard(lease: AsyncLease) -> None:
    with suppress(KvError):
        await lease.close(timeout=CLEANUP_SECONDS)

# Generated from _aio_lock.py by clients/python/generate. Do not edit.
"""Locks and leader elections for the blocking client."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore import _green as green
from kvstore._arguments import Ttl
from kvstore._entry import Entry
from kvstore._keep_alive import Lease
from kvstore._locking import CLEANUP_SECONDS, POLL_SECONDS, Acquisition, HolderTracker
from kvstore._operations import GET_RING
from kvstore._revocation import watch_in_thread
from kvstore._transact import Transaction
from kvstore._txn import has_version
from kvstore.errors import KvError, VersionMismatch, lock_lost

if TYPE_CHECKING:
    from kvstore._client import Client


class Lock:
    """A held lock, created by `Client.lock`. Call `release`, or use it as a context manager.

    Its block raises `LockLost` if the lock did not last until the block's end, unless the block itself raises or has
    called `release`.
    """

    def __init__(self, client: Client, name: str, token: int, lease: Lease) -> None:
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

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if self._is_released:
            return

        was_held = not self.lease.lost
        # The lock expires anyway, and an error here would hide the block's own outcome.
        with suppress(KvError):
            was_held = self._release(None)
        if not was_held and kind is None:
            raise lock_lost(self.name, "another holder may have run during the block")

    def transact[T](
        self, function: Callable[[Transaction], T], *, comment: str | None = None, timeout: float | None = None
    ) -> T:
        """Like `Client.transact`, but writes nothing and raises `LockLost` unless the lock is still held."""
        return self._client._transact(function, self.guard, comment, timeout)

    def release(self, *, timeout: float | None = None) -> None:
        """Releases the lock if it is still held. After an error, the lock expires with its lease."""
        self._release(timeout)

    def _release(self, timeout: float | None) -> bool:
        """Returns whether the lock was held until now."""
        self._is_released = True
        if self.lease._closed or self._client._endpoints.closed:
            return False

        self.lease._stop()
        try:
            self._client.delete(self.name, if_version=self.token, timeout=timeout)
        except VersionMismatch:
            return False
        finally:
            _discard(self.lease)
        return True


class Leadership(Lock):
    """The lock that an election's leader holds. Its block never raises `LockLost`, because it usually runs until the loss."""

    def __enter__(self) -> Leadership:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(KvError):
            self.release()

    def resign(self, *, timeout: float | None = None) -> None:
        """Releases the lock, so that another candidate becomes the leader."""
        self.release(timeout=timeout)


class Election:
    """A leader election on one key, created by `Client.election`."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        #: The election's key.
        self.name = arguments.text("name", name)

    def campaign(self, value: object, *, ttl: Ttl | None = None, timeout: float | None = None) -> Leadership:
        """Waits to become the leader, like `Client.lock`, and publishes `value`, such as an address."""
        lock = self._client.lock(self.name, ttl=ttl, value=value, timeout=timeout)
        return Leadership(self._client, lock.name, lock.token, lock.lease)

    def leader(self, *, timeout: float | None = None) -> Entry | None:
        """Returns the leader's entry, whose version is its fencing token, or `None` if there is no leader."""
        return self._client.get(self.name, timeout=timeout)

    def observe(self) -> Generator[Entry | None]:
        """Yields the current result of `leader`, and then each change."""
        self._client._endpoints.check()
        return _holders(self._client, HolderTracker(self.name))


def acquire(client: Client, acquisition: Acquisition) -> Lock:
    """Acquires a lock. Raises `VersionMismatch` if the lock is held and the acquisition does not wait."""
    while True:
        try:
            if not client._endpoints.lock_ttl:
                client._run(GET_RING, acquisition.call_timeout())
            lease = client.lease(acquisition.ttl, timeout=acquisition.call_timeout())
            try:
                acquisition.established = True
                token = _compete(client, acquisition, lease)
                lease.check()
                watch_in_thread(client, acquisition.name, token, lease)
                return Lock(client, acquisition.name, token, lease)
            except BaseException:
                # The put may have been applied, or may still arrive. Ending the lease covers both cases.
                acquisition.abandoned.append(lease.id)
                _discard(lease)
                raise
        except KvError as error:
            time.sleep(acquisition.wait_after(error))


def _compete(client: Client, acquisition: Acquisition, lease: Lease) -> int:
    """Tries to create the key whenever it is absent. Returns the fencing token."""
    tracker = acquisition.tracker()

    def put() -> int | None:
        lease.check()
        try:
            return client._run(acquisition.put(lease.id), acquisition.call_timeout())
        except VersionMismatch as mismatch:
            if not acquisition.waits:
                raise
            tracker.lost_race(mismatch)
            return None

    while (token := put()) is None:
        # The watch outlasts lost races, because a new one would be the last in the node's queue.
        holders = _poll(client, acquisition) if green.streams_block() else _holders(client, tracker)
        with closing(holders):
            for holder in holders:
                if holder is None:
                    if (token := put()) is not None:
                        return token
                    continue
                if holder.lease == lease.id:
                    return holder.version  # A delayed attempt of the put was applied.
                if holder.lease is not None and holder.lease in acquisition.abandoned:
                    client.revoke_lease(holder.lease, timeout=acquisition.call_timeout())
                acquisition.blocked_by(holder)
    return token


def _holders(client: Client, tracker: HolderTracker) -> Generator[Entry | None]:
    with closing(client._watch(tracker.watching)) as changes:
        for change in changes:
            if tracker.update(change):
                yield tracker.holder


def _poll(client: Client, acquisition: Acquisition) -> Generator[Entry | None]:
    """Replaces `_holders` where a watch would block the greenlets that hold the lock and renew the leases."""
    while True:
        yield client.get(acquisition.name, timeout=acquisition.call_timeout())
        time.sleep(POLL_SECONDS)


def _discard(lease: Lease) -> None:
    with suppress(KvError):
        lease.close(timeout=CLEANUP_SECONDS)

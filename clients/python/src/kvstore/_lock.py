# Generated from _aio_lock.py by clients/python/generate. Do not edit.
"""Locks and leader elections for the blocking client."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore import _green as green
from kvstore._arguments import Ttl
from kvstore._keep_alive import Lease
from kvstore._locking import CLEANUP_SECONDS, POLL_SECONDS, Acquisition, HolderTracker
from kvstore._operations import GET_RING, Entry
from kvstore._revocation import watch_in_thread
from kvstore._txn import has_version
from kvstore.errors import KvError, VersionMismatch

if TYPE_CHECKING:
    from kvstore._client import Client


class Lock:
    """A held lock, created by `Client.lock`. Call `release`, or use it as a context manager."""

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

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, *_: object) -> None:
        # The lock expires anyway, and an error here would hide the block's own outcome.
        with suppress(KvError):
            self.release()

    def release(self, *, timeout: float | None = None) -> None:
        """Releases the lock if it is still held. After an error, the lock expires with its lease."""
        if self.lease._closed or self._client._endpoints.closed:
            return
        self.lease._stop()
        try:
            with suppress(VersionMismatch):
                self._client.delete(self.name, if_version=self.token, timeout=timeout)
        finally:
            _discard(self.lease)


class Leadership(Lock):
    """The lock that an election's leader holds."""

    def __enter__(self) -> Leadership:
        return self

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
    while True:
        lease.check()
        try:
            return client._run(acquisition.put(lease.id), acquisition.call_timeout())
        except VersionMismatch:
            if not acquisition.waits:
                raise

        holders = _poll(client, acquisition) if green.streams_block() else _holders(client, acquisition.tracker())
        with closing(holders):
            for holder in holders:
                if holder is None:
                    break
                if holder.lease == lease.id:
                    return holder.version  # A delayed attempt of the put was applied.
                if holder.lease is not None and holder.lease in acquisition.abandoned:
                    client.revoke_lease(holder.lease, timeout=acquisition.call_timeout())
                acquisition.blocked_by(holder)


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

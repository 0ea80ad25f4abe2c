"""Detects the revocation of a held lock before its next renewal, by watching the lock's key.

A change to the key only triggers a renewal, whose response shows whether the lease has ended. Deleting the key by hand
therefore signals no loss.
"""

from __future__ import annotations

import asyncio
import threading
from contextlib import aclosing, closing
from typing import TYPE_CHECKING

from kvstore import _green as green
from kvstore._fork import FORKS
from kvstore._keep_alive import AsyncLease, Lease
from kvstore._locking import LOGGER, HolderTracker
from kvstore.errors import KvError

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore._client import Client

#: How long a lock is held before the watch starts, so that short critical sections open no stream.
DELAY_SECONDS = 0.1
WATCH_FAILED = "cannot watch lock %r, so only its next renewal detects a revocation: %s"


def watch_in_thread(client: Client, name: str, token: int, lease: Lease) -> None:
    """Watches the lock's key until `lease` is lost or closed."""
    if green.streams_block():
        return  # The next renewal detects a revocation.

    tracker = HolderTracker(name)
    # A stream that cannot be cancelled would outlive the lock, and would prevent its holder from forking.
    tracker.watching.needs_cancel = True

    def watch() -> None:
        if lease.wait_lost(DELAY_SECONDS):
            return

        try:
            with closing(client._watch(tracker.watching)) as changes:
                for change in changes:
                    if tracker.update(change) and tracker.token != token:
                        lease._renew_now()
        except KvError as error:
            LOGGER.info(WATCH_FAILED, name, error)

    def stop() -> None:
        with FORKS:
            tracker.watching.stop()

    lease._on_stop = stop
    threading.Thread(target=watch, name="kvstore-lock", daemon=True).start()


def watch_in_task(client: AsyncClient, name: str, token: int, lease: AsyncLease) -> None:
    """The asyncio version of `watch_in_thread`."""
    tracker = HolderTracker(name)

    async def watch() -> None:
        if await lease.wait_lost(DELAY_SECONDS):
            return

        try:
            async with aclosing(client._watch(tracker.watching)) as changes:
                async for change in changes:
                    if tracker.update(change) and tracker.token != token:
                        lease._renew_now()
        except KvError as error:
            LOGGER.info(WATCH_FAILED, name, error)

    lease._on_stop = asyncio.create_task(watch(), name="kvstore-lock").cancel

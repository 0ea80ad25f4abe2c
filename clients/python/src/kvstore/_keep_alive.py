"""Lease handles that renew their lease in the background and signal its loss.

All times count from when a request was sent. The server starts the TTL later than that, so the handle reports the loss
before the server can remove the lease's keys.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from kvstore._clock import monotonic
from kvstore._fork import FORKS
from kvstore._loops import check_loop
from kvstore.errors import KvError, LeaseNotFound

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore._client import Client

#: The pause after each renewal, which limits the rate of retries and early renewals.
RETRY_SECONDS = 0.05
RENEWAL_TIMEOUT_MAX_SECONDS = 5.0


class BaseLease:
    """The renewal schedule and the deadline, which the blocking and asyncio handles share."""

    _stopped: threading.Event | asyncio.Event
    #: Ends the wait for the next renewal.
    _wake: threading.Event | asyncio.Event

    def __init__(self, client: Client | AsyncClient, id: int, ttl: int, sent: float) -> None:
        #: The id to pass as `lease=` to a put.
        self.id = id
        #: The seconds that the grant and each renewal allow.
        self.ttl = ttl
        self._sent = sent
        self._expired = False
        self._closed = False
        self._last_error: KvError | None = None
        #: Ends the watch of the lock that owns this lease.
        self._on_stop: Callable[[], object] | None = None
        self._registry = client._leases
        self._registry.add(self)
        if client._endpoints.closed:
            self._stop()

    @property
    def time_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is lost."""
        left = self._sent + self.ttl - monotonic()
        if left <= 0:
            self._expired = True
        return 0.0 if self._expired or self._stopped.is_set() else left

    @property
    def lost(self) -> bool:
        """True if the lease has ended, was not renewed in time or was closed. Loss is final."""
        return self.time_left == 0

    def check(self) -> None:
        """Raises `LeaseNotFound` if the lease is lost. Its cause is the last renewal's error, if any."""
        if self.lost:
            message = f"lease {self.id} has ended or was not renewed within its ttl of {self.ttl} s"
            raise LeaseNotFound(message, "NOT_FOUND", "LEASE_NOT_FOUND") from self._last_error

    def _delay(self) -> float:
        """Returns the seconds until the next renewal."""
        delay = 0.0 if self._last_error else self._sent + self.ttl / 3 - monotonic()
        return min(delay, self.time_left)

    def _renew_now(self) -> None:
        """Requests an early renewal, to find out whether the lease has ended. Requests are coalesced."""
        self._wake.set()

    def _renewal_timeout(self) -> float:
        """Returns a timeout that leaves time for other endpoints if one is frozen, or 0 if the lease is lost."""
        return min(self.ttl / 6, RENEWAL_TIMEOUT_MAX_SECONDS, self.time_left)

    def _renewed(self, sent: float, ended: list[int]) -> None:
        self._last_error = None
        if ended or self.lost:
            self._stop()
        else:
            self._sent = sent

    def _stop(self) -> None:
        """Stops the renewals and signals the loss."""
        self._stopped.set()
        self._wake.set()
        self._registry.discard(self)

        if (on_stop := self._on_stop) is not None:
            self._on_stop = None
            on_stop()

    def _begin_close(self) -> bool:
        """Stops the renewals. Returns true for the first call only."""
        self._stop()
        first, self._closed = not self._closed, True
        return first


class Lease(BaseLease):
    """A lease that a thread keeps alive, created by `Client.lease`. Call `close`, or use it as a context manager."""

    _stopped: threading.Event
    _wake: threading.Event

    def __init__(self, client: Client, id: int, ttl: int, sent: float) -> None:
        self._client = client
        self._stopped = threading.Event()
        self._wake = threading.Event()
        super().__init__(client, id, ttl, sent)
        FORKS.follow(self)
        try:
            threading.Thread(target=self._keep_alive, name="kvstore-lease", daemon=True).start()
        except BaseException:
            # A KeyboardInterrupt can arrive after the thread has started, and the caller then has no handle to close.
            self._stop()
            raise

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        # The lease expires anyway, and an error here would hide the block's own outcome.
        with suppress(KvError):
            self.close()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or `timeout` seconds have passed. Returns whether it is lost."""
        end = math.inf if timeout is None else monotonic() + timeout
        while (wait := min(self.time_left, end - monotonic())) > 0:
            self._stopped.wait(wait)
        return self.lost

    def close(self, *, timeout: float | None = None) -> None:
        """Stops the renewals and revokes the lease, which deletes its keys. After an error, the lease expires."""
        if self._begin_close() and not self._client._endpoints.closed:
            self._client.revoke_lease(self.id, timeout=timeout)

    def _keep_alive(self) -> None:
        try:
            while True:
                self._wake.wait(self._delay())
                self._wake.clear()
                if not (timeout := self._renewal_timeout()):
                    return

                sent = monotonic()
                try:
                    self._renewed(sent, self._client.renew_leases([self.id], timeout=timeout))
                except KvError as error:
                    self._last_error = error
                self._stopped.wait(RETRY_SECONDS)
        except RuntimeError:
            if not self._client._endpoints.closed:
                raise
        finally:
            self._stop()

    def _forked(self) -> object:
        """Closes the handle in a forked child without revoking the lease, which belongs to the parent."""
        self._stopped = threading.Event()
        self._wake = threading.Event()
        parent_watch = self._on_stop
        self._on_stop = None
        self._begin_close()
        return parent_watch


class AsyncLease(BaseLease):
    """The asyncio version of `Lease`. A task renews it, so blocking the event loop can lose the lease."""

    _stopped: asyncio.Event
    _wake: asyncio.Event

    def __init__(self, client: AsyncClient, id: int, ttl: int, sent: float) -> None:
        self._client = client
        self._stopped = asyncio.Event()
        self._wake = asyncio.Event()
        self._task = asyncio.create_task(self._keep_alive(), name="kvstore-lease")
        self._task.add_done_callback(lambda _: self._stop())
        super().__init__(client, id, ttl, sent)

    async def __aenter__(self) -> AsyncLease:
        return self

    async def __aexit__(self, *_: object) -> None:
        with suppress(KvError):
            await self.close()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or `timeout` seconds have passed. Returns whether it is lost."""
        end = math.inf if timeout is None else monotonic() + timeout
        while (wait := min(self.time_left, end - monotonic())) > 0:
            check_loop(self._task.get_loop(), "lease")
            await asyncio.wait([self._task], timeout=wait)
        return self.lost

    async def close(self, *, timeout: float | None = None) -> None:
        """Stops the renewals and revokes the lease, which deletes its keys. After an error, the lease expires."""
        if self._begin_close() and not self._client._endpoints.closed:
            await self._client.revoke_lease(self.id, timeout=timeout)

    def _stop(self) -> None:
        super()._stop()
        self._task.cancel()

    async def _keep_alive(self) -> None:
        while True:
            timer = asyncio.get_running_loop().call_later(self._delay(), self._wake.set)
            try:
                await self._wake.wait()
            finally:
                timer.cancel()
            self._wake.clear()

            if not (timeout := self._renewal_timeout()):
                return
            sent = monotonic()
            try:
                self._renewed(sent, await self._client.renew_leases([self.id], timeout=timeout))
            except KvError as error:
                self._last_error = error
            await asyncio.sleep(RETRY_SECONDS)

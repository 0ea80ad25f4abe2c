"""The lock and election logic that both clients share. `clients/SPECIFICATION.md` specifies the protocol.

This module does no I/O and does not sleep.
"""

from __future__ import annotations

import logging
import math
import re
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from kvstore import _arguments as arguments
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._clock import monotonic
from kvstore._entry import Entry
from kvstore._keep_alive import RETRY_SECONDS
from kvstore._operations import Operation
from kvstore._retry import may_be_retried
from kvstore._watch import Change, Watching
from kvstore.errors import DeadlineExceeded, KvError, LeaseNotFound, VersionMismatch

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient
    from kvstore._client import Client

LOGGER = logging.getLogger("kvstore")

#: The GetRing response header with a lock TTL that outlasts an election in that cluster.
LOCK_TTL_KEY = "kvstore-lock-ttl"
#: The default TTL without a valid header, and the header's lowest valid value.
LOCK_TTL_SECONDS = 10
LOCK_TTL_MAX_SECONDS = 3600
#: The timeout for revoking a lease that holds no lock. If the revocation fails, the lease expires.
CLEANUP_SECONDS = 1.0
#: The interval at which a waiter reads the lock's key if it cannot use a watch.
POLL_SECONDS = 0.1
#: How many of its earlier leases a waiter remembers.
ABANDONED_MAX = 64


def advertised_ttl(metadata: Iterable[Any] | None) -> int:
    """Returns the default lock TTL, given the headers of a GetRing response."""
    text = next((value for name, value in metadata or () if name == LOCK_TTL_KEY), "")
    if re.fullmatch("[0-9]{1,4}", text) and LOCK_TTL_SECONDS <= int(text) <= LOCK_TTL_MAX_SECONDS:
        return int(text)
    return LOCK_TTL_SECONDS


class Acquisition:
    """The requests, the deadline and the retry policy of one call that acquires a lock."""

    def __init__(
        self,
        client: Client | AsyncClient,
        name: str,
        ttl: Ttl | None,
        value: object,
        timeout: float | None,
        *,
        waits: bool,
    ) -> None:
        self.name = arguments.text("name", name)
        self._client = client
        self._ttl = None if ttl is None else arguments.required_ttl(ttl)
        self.waits = waits

        call_timeout = client._timeout
        if not waits:
            timeout = call_timeout = call_timeout if timeout is None else timeout
        self.deadline = math.inf if timeout is None else monotonic() + arguments.timeout(timeout)
        self._text = arguments.json_text("value", value)
        self._call_timeout = call_timeout

        #: True once a lease was granted. Until then retries are limited, so that a wrong endpoint is noticed.
        self.established = False
        #: This call's earlier leases. During an election, a put can be applied although both the put and the
        #: revocation time out. That key would block all waiters for a whole TTL.
        self.abandoned: deque[int] = deque(maxlen=ABANDONED_MAX)
        self._started = monotonic()
        self._timeouts = 0
        self._warned = False

    @property
    def ttl(self) -> int:
        """The caller's TTL, or else the cluster's default, which is known after the first GetRing response."""
        return self._ttl or self._client._endpoints.lock_ttl

    def tracker(self) -> WaiterTracker:
        """Returns a tracker with which to wait for the lock."""
        return WaiterTracker(self.name, self.deadline, self.call_timeout())

    def blocked_by(self, holder: Entry) -> None:
        """Warns, once per call, if the key that holds the lock never expires."""
        if holder.lease is None and holder.ttl is None and not self._warned:
            self._warned = True
            LOGGER.warning(
                "waiting for lock %r: the key has no lease, so it will not expire; delete it or use another name",
                self.name,
            )

    def call_timeout(self) -> float:
        """Returns the timeout for the next call. Raises if the deadline has passed."""
        left = self.deadline - monotonic()
        if left <= 0:
            raise DeadlineExceeded(f"timed out waiting for lock {self.name!r}", "DEADLINE_EXCEEDED")
        return min(left, self._call_timeout)

    def put(self, lease: int) -> Operation[int]:
        """Creates the lock's key, with a new request id. The result is the fencing token."""
        return operations.put_text(self.name, self._text, if_version=0, lease=lease)

    def wait_after(self, error: KvError) -> float:
        """Returns the seconds to wait before restarting with a new lease, or raises the final error."""
        if not (self.waits and (may_be_retried(error) or isinstance(error, (DeadlineExceeded, LeaseNotFound)))):
            raise error
        self.call_timeout()
        if not (self.established or self._retries_first_grant(error)):
            raise error
        return RETRY_SECONDS

    def _retries_first_grant(self, error: KvError) -> bool:
        endpoints = self._client._endpoints
        if error.code == "DEADLINE_EXCEEDED":
            self._timeouts += 1
            if self._timeouts < endpoints.endpoint_count:
                return True

        # A cluster that has responded before may be electing a leader, which takes less than its default lock TTL.
        reachable = endpoints.lock_ttl > 0 and not error._all_unreachable
        return reachable and monotonic() - self._started < endpoints.lock_ttl


class HolderTracker:
    """Derives the successive holders of a lock from a watch of its key."""

    _is_queued = False

    def __init__(self, name: str, deadline: float = math.inf, timeout: float | None = None) -> None:
        self.watching = Watching(
            [name],
            None,
            None,
            None,
            None,
            state=True,
            keys_only=False,
            progress=True,
            deadline=deadline,
            timeout=timeout,
            queued=self._is_queued,
        )
        #: The lock's entry, or `None` if the lock is free.
        self.holder: Entry | None = None
        self._complete = False
        self._reported: int | None = None

    @property
    def token(self) -> int:
        """The holder's fencing token, or 0 if the lock is free."""
        return 0 if self.holder is None else self.holder.version

    def update(self, change: Change) -> bool:
        """Applies a change. Returns true if `holder` is known and differs from the last reported holder."""
        if change.kind == "progress":
            self._complete = True
        else:
            self.holder = change.entry
            self._complete &= change.kind != "reset"
        if not self._complete or self.token == self._reported:
            return False
        self._reported = self.token
        return True


class WaiterTracker(HolderTracker):
    """Tracks a lock for a waiter, and reports each release once, unless the waiter has already lost the race for it."""

    _is_queued = True
    #: The version that made the waiter's last put fail. Earlier changes are stale.
    _winner = 0

    def lost_race(self, error: VersionMismatch) -> None:
        """Records the holder that a failed put has found."""
        self._winner = int(error.metadata.get("actual", 0))

    def update(self, change: Change) -> bool:
        """Applies a change. Returns true if the waiter must act on `holder`."""
        if change.kind == "reset":
            self._winner = 0
        elif change.kind != "progress" and change.version < self._winner:
            return False

        # A queued watch skips changes, so one release can follow another without the holder in between.
        if change.kind != "progress":
            self._reported = None
        return super().update(change)

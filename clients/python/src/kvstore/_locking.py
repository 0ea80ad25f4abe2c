"""The lock and election logic that both clients share. `clients/SPECIFICATION.md` specifies the protocol.

This module does no I/O and does not sleep.
"""

from __future__ import annotations

import math
import time

from kvstore import _arguments as arguments
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._keep_alive import RETRY_SECONDS
from kvstore._operations import Entry, Operation
from kvstore._retry import may_be_retried
from kvstore._watch import Change, Watching
from kvstore.errors import DeadlineExceeded, KvError, LeaseNotFound

LOCK_TTL_SECONDS = 10
#: The timeout for revoking a lease that holds no lock. If the revocation fails, the lease expires.
CLEANUP_SECONDS = 1.0


class Acquisition:
    """The requests, the deadline and the retry policy of one call that acquires a lock."""

    def __init__(
        self, name: str, ttl: Ttl, value: object, timeout: float | None, call_timeout: float, *, waits: bool
    ) -> None:
        self.name = arguments.text("name", name)
        self.ttl = ttl
        self.waits = waits
        if not waits:
            timeout = call_timeout = call_timeout if timeout is None else timeout
        self.deadline = math.inf if timeout is None else time.monotonic() + arguments.timeout(timeout)
        self._text = arguments.json_text("value", value)
        self._call_timeout = call_timeout
        #: True once a lease was granted. Earlier errors are final, so that a wrong endpoint is noticed.
        self.established = False

    def call_timeout(self) -> float:
        """Returns the timeout for the next call. Raises if the deadline has passed."""
        left = self.deadline - time.monotonic()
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
        if not self.established:
            raise error
        return RETRY_SECONDS


class HolderTracker:
    """Derives the successive holders of a lock from a watch of its key."""

    def __init__(self, name: str, deadline: float = math.inf) -> None:
        self.watching = Watching(
            [name], None, None, None, None, state=True, keys_only=False, progress=True, deadline=deadline
        )
        #: The lock's entry, or `None` if the lock is free.
        self.holder: Entry | None = None
        self._complete = False
        self._reported: int | None = None

    def update(self, change: Change) -> bool:
        """Applies a change. Returns true if `holder` is known and differs from the last reported holder."""
        if change.kind == "progress":
            self._complete = True
        else:
            self.holder = change.entry
            self._complete &= change.kind != "reset"
        version = 0 if self.holder is None else self.holder.version
        if not self._complete or version == self._reported:
            return False
        self._reported = version
        return True

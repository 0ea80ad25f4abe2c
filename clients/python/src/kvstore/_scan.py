"""The state of a scan: which page to read next, and when. This module does no I/O."""

import math
from collections import deque
from typing import Any

from kvstore._clock import monotonic
from kvstore._entry import Entry
from kvstore._operations import Operation
from kvstore._pages import Walk
from kvstore.errors import DeadlineExceeded

#: The server releases a snapshot after one minute without a request, so a scan renews its snapshot after this time.
RENEWAL_SECONDS = 20.0


class Scan:
    """Buffers the pages of a range, and turns a linearizable read of several pages into a snapshot read."""

    def __init__(self, walk: Walk[Any], timeout: float | None) -> None:
        self._walk = walk
        self._entries: deque[Entry] = deque()
        self._deadline = None if timeout is None else monotonic() + timeout
        self._renew_at = math.inf

    @property
    def finished(self) -> bool:
        """True after the last entry was taken."""
        return self._walk.finished and not self._entries

    def time_left(self) -> float | None:
        """Returns the seconds until the deadline of the whole scan, or `None` without one. Raises after the deadline."""
        if self._deadline is None:
            return None
        left = self._deadline - monotonic()
        if left <= 0:
            raise DeadlineExceeded("the scan timed out", "DEADLINE_EXCEEDED")
        return left

    def due_page(self) -> Operation[list[Entry]] | None:
        """Returns the read that must precede the next entry, if any. Pass its result to `add`."""
        if not self._entries:
            return self._walk.page()
        if not self._walk.finished and monotonic() >= self._renew_at:
            # Reads only one entry, so that the buffer of a slow consumer does not grow.
            return self._walk.page(size=1)
        return None

    def add(self, page: list[Entry]) -> None:
        """Buffers a page, unless the scan must restart."""
        if self._walk.reads_at("linearizable") and not self._walk.finished:
            # One page is atomic. A cross-shard snapshot briefly pauses all writes, so only longer scans take one.
            self._walk.restart("snapshot")
            return

        self._entries.extend(page)
        if self._walk.reads_at("snapshot"):
            self._renew_at = monotonic() + RENEWAL_SECONDS

    def take(self) -> Entry:
        """Removes and returns the next entry."""
        return self._entries.popleft()

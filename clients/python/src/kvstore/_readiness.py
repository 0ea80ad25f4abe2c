"""The wait for the background build of an index or of a prefix's history.

This module does no I/O and does not sleep.
"""

import math
from collections.abc import Mapping
from typing import Literal

from kvstore import _arguments as arguments
from kvstore._clock import monotonic
from kvstore._retry import may_be_retried
from kvstore.errors import DeadlineExceeded, KvError

#: The delay between polls of a build doubles, because each poll contacts every shard.
POLL_FIRST_SECONDS = 0.02
POLL_MAX_SECONDS = 1.0


class BuildWait:
    """The wait for a build. Without a timeout, it lasts until the index or policy is ready or dropped."""

    def __init__(self, kind: Literal["index", "policy"], name: str, timeout: float | None) -> None:
        self._kind = kind
        self._name = name
        self._deadline = math.inf if timeout is None else monotonic() + arguments.timeout(timeout)
        self._delay = POLL_FIRST_SECONDS

    def delay(self) -> float:
        """Returns the seconds until the next poll."""
        delay = min(self._delay, self.time_left(math.inf))
        self._delay = min(2 * self._delay, POLL_MAX_SECONDS)
        return delay

    def time_left(self, longest: float) -> float:
        """Returns the seconds left, but at most `longest`. Raises if the deadline has passed."""
        left = self._deadline - monotonic()
        if left <= 0:
            message = f"timed out waiting for {self._kind} {self._name!r}; its build continues"
            raise DeadlineExceeded(message, "DEADLINE_EXCEEDED", metadata={self._kind: self._name})
        return min(left, longest)

    def poll_failed(self, error: KvError) -> None:
        """Raises `error` unless it is transient, so that the wait outlasts elections and restarts."""
        if not (may_be_retried(error) or isinstance(error, DeadlineExceeded)):
            raise error

    def find[T](self, by_name: Mapping[str, T]) -> T:
        """Returns the awaited index or policy, or raises if it was dropped."""
        if self._name in by_name:
            return by_name[self._name]

        message = f"{self._kind} {self._name!r} was dropped before its build was complete"
        raise KvError(message, "FAILED_PRECONDITION", "FAILED_PRECONDITION", {self._kind: self._name})

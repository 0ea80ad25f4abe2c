"""The stop signal and the retry policy that the worker loop and the consumer loop share.

This module does no I/O and does not sleep.
"""

import random
import threading
from typing import Protocol, runtime_checkable

from kvstore import _arguments as arguments
from kvstore._locking import LOGGER
from kvstore._retry import WAIT_FIRST_SECONDS, may_be_retried
from kvstore.errors import DeadlineExceeded, KvError

#: The `wait` of a loop's long polls. It is short, so that the loop leaves a frozen node and stops quickly.
WAIT_SECONDS = 5
BACKOFF_MAX_SECONDS = 1.0


@runtime_checkable
class StopSignal(Protocol):
    """An event that stops a loop, such as a `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool:
        """True if the loop should stop."""


def stop_signal(stop: object) -> StopSignal:
    """Validates a loop's `stop`. Without one, returns an event that is never set."""
    if stop is None:
        return threading.Event()
    if not isinstance(stop, StopSignal):
        raise arguments.wrong_type("stop", "an event", stop)
    return stop


def is_transient(error: KvError) -> bool:
    """True if the error results from an outage or from overload."""
    return may_be_retried(error) or isinstance(error, DeadlineExceeded)


class Backoff:
    """Exponential backoff with full jitter between a loop's failed calls."""

    def __init__(self, activity: str) -> None:
        """`activity` completes the log message "cannot ..."."""
        self._activity = activity
        self._window = 0.0

    def reset(self) -> None:
        """Records a successful call."""
        self._window = 0.0

    def wait_after(self, error: KvError) -> float:
        """Returns the seconds until the next call. Logs only the first error of an outage."""
        if not self._window:
            LOGGER.warning("cannot %s, retrying: %s", self._activity, error)
        self._window = min(2 * self._window or WAIT_FIRST_SECONDS, BACKOFF_MAX_SECONDS)
        return min(max(random.random() * self._window, error.retry_after), BACKOFF_MAX_SECONDS)

"""The retry policy for the attempts of one call under one deadline.

This module does no I/O and does not sleep.
"""

import math
import random
from collections.abc import Callable

from kvstore._clock import monotonic
from kvstore.errors import KvError, OutcomeUnknown, Overloaded, Unavailable, is_slow_handshake

RETRIES_MAX = 10
WAIT_FIRST_SECONDS = 0.05
WAIT_MAX_SECONDS = 2.0
#: A call that reaches no endpoint gives up after this time. It fails within a second, but
#: survives a quick restart.
UNREACHABLE_SECONDS = 0.9
#: The longest initial wait for a silent endpoint when there is another one to try.
STALL_MAX_SECONDS = 10.0

_RECORDED = {"VERSION_MISMATCH", "KEY_NOT_FOUND", "FIELD_NOT_FOUND", "LEASE_NOT_FOUND", "PATCH_FAILED", "CLAIM_LOST"}


def may_be_retried(error: KvError) -> bool:
    """True if a retry is safe and may succeed.

    Every write carries a request id, so it is applied only once. A range delete is safe to retry without one.
    """
    # An unknown outcome names a tenant if its quota has rejected some parts of a per-shard batch.
    return isinstance(error, (Unavailable, Overloaded, OutcomeUnknown)) and "tenant" not in error.metadata


def settles(error: KvError) -> bool:
    """True if this error also decides the outcome of the write's other attempts.

    The shard records these errors under the request id. After any other, a delayed attempt may still be applied.
    """
    return error.reason in _RECORDED


class StallLimit:
    """How long an attempt waits for a silent, possibly frozen node before it fails over to the next endpoint."""

    def __init__(self, timeout: float, endpoints: int) -> None:
        self._initial = min(timeout / 2, STALL_MAX_SECONDS) if endpoints > 1 else math.inf
        self._endpoints = endpoints
        self.reset()

    def reset(self) -> None:
        """Restores the initial limit."""
        self.seconds = self._initial
        self._stalls = 0

    def exceeded(self) -> None:
        """Records a timeout. The limit doubles once every endpoint has been tried, so that slow links still work."""
        self._stalls += 1
        if self._stalls % self._endpoints == 0:
            self.seconds *= 2


class Attempts:
    """The attempts of one call. Most calls have one, so the state of retries starts as class attributes."""

    _retries = 0
    #: The endpoints without a connection. `None` once a node has been reached, because it may soon return.
    _unreachable: frozenset[int] | None = frozenset()
    _unknown: OutcomeUnknown | None = None
    #: Without `failover`, one attempt may use the whole timeout.
    _stall: StallLimit | None = None
    #: True if the last `limit` ended before the deadline.
    _shortened = False

    def __init__(
        self,
        timeout: float,
        *,
        endpoints: int = 1,
        failover: bool = False,
        clock: Callable[[], float] = monotonic,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self._clock = clock
        self._jitter = jitter
        self._begun = clock()
        self._deadline = self._begun + timeout
        self._endpoints = endpoints
        if failover:
            self._stall = StallLimit(timeout, endpoints)

    def limit(self) -> float:
        """Returns the seconds to wait for the next response."""
        left = self.time_left()
        if self._stall is None:
            return left
        self._shortened = self._stall.seconds < left
        return min(left, self._stall.seconds)

    def time_left(self) -> float:
        """Seconds until the deadline."""
        left = self._deadline - self._clock()
        return left if left > 0 else 0.0

    def hedged_write(self) -> None:
        """Records that two nodes may have received a write, so that an error of either node decides nothing."""
        self._unknown = OutcomeUnknown("the node did not respond in time", "UNAVAILABLE")

    def wait_after(self, error: KvError, asked: int | str = 0) -> float:
        """Returns the seconds to wait before the next attempt, after the node `asked` returned `error`.

        Raises the call's final error if there is no next attempt. Once an attempt may have applied a write, only a
        response that the shard has recorded resolves the outcome. Any other error concerns only its own attempt, so
        the outcome stays unknown.
        """
        if isinstance(error, OutcomeUnknown):
            self._unknown = error

        if self._stall and self._shortened and error.code == "DEADLINE_EXCEEDED" and self.time_left() > 0:
            self._stall.exceeded()
            self._unreachable = None
            return 0.0

        window = min(WAIT_MAX_SECONDS, WAIT_FIRST_SECONDS * (1 << self._retries))
        patience = self._patience(error, asked)
        wait = min(max(self._jitter() * window, error.retry_after), patience)
        if not may_be_retried(error) or self._retries == RETRIES_MAX or patience <= 0 or wait >= self.time_left():
            error._all_unreachable = patience < math.inf
            if self._unknown is None or self._unknown is error or settles(error):
                raise error
            raise self._unknown from error
        self._retries += 1
        return wait

    def _patience(self, error: KvError, asked: int | str) -> float:
        """Returns the seconds left before the call gives up because no endpoint is reachable.

        The result is infinite unless all endpoints are unreachable. The last attempt is made when this time runs out.
        """
        if not error.unsent or is_slow_handshake(error):
            self._unreachable = None
        elif self._unreachable is not None and isinstance(asked, int):
            self._unreachable |= {asked}
        if self._unreachable is None or len(self._unreachable) < self._endpoints:
            return math.inf
        return self._begun + UNREACHABLE_SECONDS - self._clock()


class LongPollAttempts(Attempts):
    """The attempts of a call that waits at the node. Each attempt gets the whole `wait` in addition to the timeout."""

    def __init__(self, timeout: float, wait: float, *, endpoints: int) -> None:
        super().__init__(timeout, endpoints=endpoints)
        self._wait = wait
        self._sent = self._begun

    def limit(self) -> float:
        """See `Attempts`."""
        self._sent = self._clock()
        return self.time_left() + self._wait

    def wait_after(self, error: KvError, asked: int | str = 0) -> float:
        """See `Attempts`. The time that the attempt has waited at the node does not count against the deadline."""
        self._deadline += min(self._clock() - self._sent, self._wait)
        return super().wait_after(error, asked)

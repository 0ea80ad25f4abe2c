"""A claimed job, and the state of its claim while the worker loop runs its handler."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, overload

from kvstore._entry import Entry


class ClaimState:
    """Records how a claim has ended. The handler, the renewals and the client's transactions share it."""

    def __init__(self) -> None:
        self.is_lost = False
        #: True once a transaction with the job's finish has committed.
        self.is_finished = False
        #: One item for each call in flight that may end the claim. Unlike a counter, a list needs no lock.
        self._calls: list[None] = []

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Encloses a call that may end the claim."""
        self._calls.append(None)
        try:
            yield
        finally:
            self._calls.pop()

    def renewal_rejected(self) -> bool:
        """Records that a renewal found the claim ended. Returns true if another worker may now have the job.

        The response of a renewal can overtake that of the handler's own finish. The rejection is therefore ignored
        during such a call, and the next renewal repeats it if the call fails.
        """
        if not (self._calls or self.is_finished):
            self.is_lost = True
        return self.is_lost


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """One delivery of a job."""

    #: Identifies the job in all of its deliveries, so it suits as an idempotency key for other systems.
    id: str
    #: The job's JSON text.
    text: str
    #: Identifies this delivery, in order to finish, renew or fail it.
    claim: str
    #: The number of this delivery, from 1.
    deliveries: int
    #: The number of the last delivery.
    max_deliveries: int
    #: When the job was enqueued, in UTC.
    time: datetime
    #: The error of the last failed delivery. Empty if there is none.
    last_error: str = ""
    _state: ClaimState = field(default_factory=ClaimState, init=False, repr=False, compare=False)

    @property
    def lost(self) -> bool:
        """True once `work` has found that the claim is lost. A blocking handler should then return early."""
        return self._state.is_lost

    def json(self) -> Any:
        """Returns the job's value, like `Entry.json`."""
        return self._entry().json()

    @overload
    def decode[T](self, kind: type[T], *, strict: bool = False) -> T: ...

    @overload
    def decode(self, kind: object, *, strict: bool = False) -> Any: ...

    def decode(self, kind: object, *, strict: bool = False) -> Any:
        """Returns the job's value as a `kind`, like `Entry.decode`. The `key` of a `DecodeError` is the job's id."""
        return self._entry().decode(kind, strict=strict)

    def _entry(self) -> Entry:
        return Entry(self.id, 0, text=self.text)

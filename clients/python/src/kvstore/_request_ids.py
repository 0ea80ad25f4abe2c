"""The request ids of puts and deletes. See "Request ids and the outcome of a write" in clients/SPECIFICATION.md."""

import secrets
from typing import Any

from kvstore._clock import wall_time

#: A slot that was last taken longer ago is dropped, so that copies of a process do not share it.
SLOT_KEPT_SECONDS = 10.0


class IdSlot:
    """A sequence of request ids that one call uses at a time."""

    __slots__ = ("_free", "number", "prefix", "taken_at")

    def __init__(self, free: list[IdSlot]) -> None:
        self._free = free
        self.prefix = f"kvseq.{secrets.token_hex(16)}."
        self.number = 0
        self.taken_at = 0.0

    def release(self) -> None:
        """Offers the slot to later calls. Only a call that has succeeded may release its slot."""
        self._free.append(self)


class RequestIds:
    """Assigns sequenced ids if the cluster accepts them, and otherwise random ids. A forked child needs a new instance."""

    def __init__(self) -> None:
        #: True if the latest stream's response headers offered sequenced ids.
        self.is_sequenced = False
        self._free: list[IdSlot] = []

    def assign(self, request: Any) -> IdSlot | None:
        """Sets the id of `request`. Returns the slot of a sequenced id."""
        if not self.is_sequenced:
            request.request_id = secrets.token_hex(16)
            return None

        now = wall_time()
        try:
            slot = self._free.pop()
            while abs(now - slot.taken_at) > SLOT_KEPT_SECONDS:
                slot = self._free.pop()
        except IndexError:
            slot = IdSlot(self._free)

        slot.taken_at = now
        slot.number += 1
        request.request_id = f"{slot.prefix}{slot.number}"
        return slot

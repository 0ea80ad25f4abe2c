"""Retires channels when the certificates change, because a gRPC channel keeps the credentials it was created with."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import grpc.aio

from kvstore._fork import FORKS
from kvstore._security import Security

if TYPE_CHECKING:
    from kvstore._streams import Slot


class Renewal[C]:
    """Tracks the certificates of a set of channels, and the channels that earlier certificates have left behind.

    Every call holds its stub, so a retired channel has no calls once its stub is freed. The owner's lock guards changes.
    """

    def __init__(self, security: Security | None) -> None:
        self._security = security
        #: The files just before the current channels were opened.
        self.files = security.files() if security else None
        self._retired: list[tuple[C, weakref.ref[Any]]] = []
        self._closing: set[asyncio.Task[None]] = set()

    def is_due(self) -> bool:
        """True if the current channels have outdated certificates."""
        return self._security is not None and self._security.files() != self.files

    def retire(self, channels: list[tuple[C, Any]]) -> None:
        """Takes over the current channels with their stubs, and closes the unused channels of earlier renewals."""
        assert self._security is not None
        self.files = self._security.files()

        earlier = self._retired
        self._retired = [(channel, weakref.ref(stub)) for channel, stub in channels]
        for channel, stub in earlier:
            if stub() is None:
                self._close(channel)
            else:
                self._retired.append((channel, stub))

    def take_channels(self) -> list[C]:
        """Returns the retired channels, which the caller must close."""
        retired, self._retired = self._retired, []
        return [channel for channel, _ in retired]

    def _close(self, channel: Any) -> None:
        if isinstance(channel, grpc.aio.Channel):
            FORKS.left(channel)
            task = asyncio.get_running_loop().create_task(channel.close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)
        else:
            # If a fork prevents this, gRPC closes the channel when it is freed.
            FORKS.run_unless_forking(channel.close)


class Handover:
    """Moves a session to a new stream after a renewal, because the node ends a stream when its certificate expires.

    The session half-closes the old stream, and holds later operations back until all earlier operations have their
    responses. That preserves their order without a retry.
    """

    def __init__(self, slot: Slot[Any] | None) -> None:
        #: `None` if the session must not move, for example because it has lost operations.
        self.slot = slot
        #: During a handover, the id of the last operation on the old stream.
        self.last_sent: int | None = None

    def is_due(self) -> bool:
        """True if a handover should begin."""
        return self.last_sent is None and self.slot is not None and self.slot.is_outdated()

    def was_sent(self, number: int) -> bool:
        """False if the operation with this id is held back."""
        return self.last_sent is None or number <= self.last_sent

    def complete(self, in_flight: Iterable[int], open_stream: Callable[[Any, Callable[[], None]], None]) -> bool:
        """Handles the end of a stream. Returns true if `open_stream` has opened a successor with a new slot's stub."""
        if any(map(self.was_sent, in_flight)):
            self.slot = None
        if self.slot is None or self.last_sent is None:
            return False

        try:
            self.slot = self.slot.successor()
            open_stream(self.slot.stub, self.slot.release)
        except RuntimeError, ValueError:  # The client was closed.
            self.slot = None
            return False
        self.last_sent = None
        return True

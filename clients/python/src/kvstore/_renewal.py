"""Retires channels when the certificates or the connect timeout change, because a gRPC channel keeps its settings."""

from __future__ import annotations

import asyncio
import weakref
from typing import Any

import grpc.aio

from kvstore._fork import FORKS
from kvstore._security import Security
from kvstore.errors import KvError, is_slow_handshake


class ConnectLimit:
    """A client's connect timeout, which starts short so that calls leave a dead host quickly.

    It is extended once every endpoint has been unreachable, if one of them accepted a connection but was slow to
    complete the handshake.
    """

    def __init__(self) -> None:
        self.is_extended = False
        self._unreachable: set[int] = set()
        self._has_slow_endpoint = False

    def connect_failed(self, endpoint: int, endpoints: int, error: KvError) -> None:
        """Records that there was no connection to one of `endpoints` endpoints."""
        self._unreachable.add(endpoint)
        self._has_slow_endpoint |= is_slow_handshake(error)
        self.is_extended = self._has_slow_endpoint and len(self._unreachable) == endpoints


class Renewal[C]:
    """Tracks the settings of a set of channels, and the channels that were replaced.

    Every call holds its stub, so a retired channel has no calls once its stub is freed. The owner's lock guards changes.
    """

    def __init__(self, security: Security | None, limit: ConnectLimit) -> None:
        self._limit = limit
        self._was_extended = limit.is_extended
        self._security = security
        #: The files just before the current channels were opened.
        self.files = security.files() if security else None
        self._retired: list[tuple[C, weakref.ref[Any]]] = []
        self._closing: set[asyncio.Task[None]] = set()

    def is_due(self) -> bool:
        """True if the current channels have outdated settings."""
        if self._limit.is_extended is not self._was_extended:
            return True
        return self._security is not None and self._security.files() != self.files

    def renew(self, channels: list[tuple[C, Any]]) -> None:
        """Retires all current channels."""
        self._was_extended = self._limit.is_extended
        self.files = self._security.files() if self._security else None
        self.retire(channels)

    def retire(self, channels: list[tuple[C, Any]]) -> None:
        """Takes over channels with their stubs, and closes the unused channels that were retired earlier."""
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

"""The channels for watches and sessions.

A server limits the concurrent streams of an HTTP/2 connection, and gRPC queues further calls without an error.
Streams therefore have their own channels, so that unary calls never wait behind them, and each channel carries a
limited number of streams. gRPC closes the connection of an idle channel, and reopens it on the next use.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakSet

from kvstore._fork import FORKS
from kvstore._renewal import ConnectLimit, Renewal
from kvstore._security import Security

#: The lowest stream limit that RFC 9113 recommends, and the default of many proxies.
STREAMS_PER_CHANNEL = 100


class Slot[S]:
    """Reserves one stream on a channel, until it is released or garbage collected."""

    def __init__(self, stub: S, slots: WeakSet[Slot[S]], pool: StreamPool[Any, S], address: tuple[str, bool]) -> None:
        self.stub = stub
        self._slots = slots
        self._pool = pool
        self._address = address
        self._files = pool.renewal.files
        slots.add(self)

    def is_outdated(self) -> bool:
        """True if the client's certificate was renewed after the slot's channel was opened."""
        if self._files is None or self._pool.security is None:
            return False
        return self._pool.security.files().certificate not in (None, self._files.certificate)

    def successor(self) -> Slot[S]:
        """Returns a slot at the same node, with the current certificate."""
        return self._pool.acquire(self._address)

    def release(self) -> None:
        """Frees the slot. It takes no lock, because the garbage collector may end a stream at any point."""
        self._slots.discard(self)


@dataclass
class _PooledChannel[C, S]:
    channel: C
    stub: S
    slots: WeakSet[Slot[S]] = field(default_factory=WeakSet)


class StreamPool[C, S]:
    """Assigns each stream to a channel that has capacity for it."""

    def __init__(
        self, connect: Callable[[str, bool], C], stub: Callable[[C], S], security: Security | None, limit: ConnectLimit
    ) -> None:
        self.security = security
        self.renewal: Renewal[C] = Renewal(security, limit)
        self._connect, self._stub = connect, stub
        self._lock = threading.Lock()
        self._open: dict[tuple[str, bool], list[_PooledChannel[C, S]]] = {}
        self._closed = False
        FORKS.follow(self)

    def acquire(self, address: tuple[str, bool]) -> Slot[S]:
        """Returns a slot on the first channel with capacity, so that later channels become idle, or on a new one."""
        with self._lock:
            if self._closed:
                raise RuntimeError("the client is closed")
            if self.renewal.is_due():
                self.renewal.renew([(each.channel, each.stub) for pool in self._open.values() for each in pool])
                self._open = {}

            channels = self._open.setdefault(address, [])
            pooled = next((each for each in channels if len(each.slots) < STREAMS_PER_CHANNEL), None)
            if pooled is None:
                channel = self._connect(*address)
                pooled = _PooledChannel(channel, self._stub(channel))
                channels.append(pooled)
            return Slot(pooled.stub, pooled.slots, self, address)

    def _forked(self) -> object:
        """Resets the channels in a forked child, where no other thread holds the lock."""
        self._lock = threading.Lock()
        parents, self._open = self._open, {}
        return parents, self.renewal.take_channels()

    def close(self) -> list[C]:
        """Rejects further streams and returns the channels to close."""
        with self._lock:
            self._closed = True
        return self.detach()

    def detach(self) -> list[C]:
        """Returns the channels to close. Later streams open new channels."""
        with self._lock:
            opened, self._open = self._open, {}
            retired = self.renewal.take_channels()
        return retired + [pooled.channel for channels in opened.values() for pooled in channels]

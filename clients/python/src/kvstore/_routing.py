"""Sends single-key operations directly to the shard's leader, which saves a forwarding hop.

A router extends `Endpoints` with the ring (GetRing), which lists the leader of each shard. It fetches the ring in the
background:

- on first use;
- when a response carries a different epoch;
- when a node fails to serve a call;
- periodically, because leaders can change without a new epoch.

It refreshes at most once a second, and less often while the ring is unchanged. A leader is used only after a
background health check has succeeded. Calls never wait for any of this: without a usable leader, they go to the
endpoints. A leader that fails a call is not used again until the ring has been refreshed, and the call's retries go
to the endpoints.

Leaders are reached at the ring's addresses, with TLS if all endpoints use TLS. If only some endpoints do, routing is
disabled.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar, cast

import grpc
import grpc.aio
import xxhash

from kvstore._endpoints import Endpoints, Headers
from kvstore._fork import FORKS
from kvstore._retry import may_be_retried
from kvstore._security import Security, is_private
from kvstore.errors import DeadlineExceeded, KvError, Overloaded, from_rpc
from kvstore.v1.kv_pb2 import GetRingRequest, GetRingResponse
from kvstore.v1.kv_pb2_grpc import KvServiceStub

#: The header with an epoch. Requests carry the client's epoch, and responses the server's if it differs.
EPOCH_KEY = "kvstore-epoch"
#: The maximum number of leader connections besides the endpoints. Further leaders are reached through forwarding.
LEADERS_MAX = 64
#: The minimum seconds between ring refreshes. It doubles, up to the second number, while the ring
#: stays the same.
PAUSE_FIRST_SECONDS, PAUSE_MAX_SECONDS = 1.0, 15.0
#: The age in seconds at which the ring is refreshed.
RING_KEPT_SECONDS = 15.0
#: Time limits, in seconds, for the ring and for connecting to its leaders.
RING_SECONDS, CONNECT_SECONDS = 5.0, 2.0
#: Seconds for which the connection to a node without leadership is kept.
UNUSED_SECONDS = 60.0
#: The health check of nodes (grpc.health.v1): the method, and the answer "serving". An empty
#: request asks for all services.
HEALTH, SERVING = "/grpc.health.v1.Health/Check", b"\x08\x01"

C = TypeVar("C")
S = TypeVar("S")


def shard_of(key: str, shards: int) -> int:
    """Returns the shard of `key`: the number of its slice of the hash space."""
    return (xxhash.xxh64_intdigest(key.encode()) * shards) >> 64


def _health(channel: Any) -> Any:
    """Returns the gRPC health check method of a channel."""
    return channel.unary_unary(HEALTH)


class Ring:
    """The leader of each shard."""

    def __init__(self, answer: GetRingResponse) -> None:
        if answer.shards != len(answer.placements):
            raise ValueError(f"a ring of {answer.shards} shards names {len(answer.placements)} of them")
        #: The address of each shard's leader; empty where none is known.
        self.leaders = [""] * answer.shards
        for placement in answer.placements:
            if placement.HasField("leader"):
                self.leaders[placement.shard] = answer.nodes[placement.leader].address
        #: The headers of a call.
        self.metadata = ((EPOCH_KEY, str(answer.epoch)),)

    def leader(self, key: str) -> str:
        """Returns the address of the node that leads the shard of `key`."""
        return self.leaders[shard_of(key, len(self.leaders))]


class Router(Endpoints[C, S]):
    """The non-blocking routing logic shared by both clients.

    Subclasses fetch the ring in `_start`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        connect: Callable[[str, bool], C],
        stub: Callable[[C], S],
        *,
        route: bool,
        headers: Headers = (),
        security: Security | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(endpoints, connect, stub, headers, security)
        self._clock = clock
        self._routes = route and len({secure for _, secure in self._addresses}) == 1
        self._forget()

    def _forget(self) -> None:
        """Forgets the ring."""
        self._ring: Ring | None = None
        #: Leaders that are connected, by address.
        self._leaders: dict[str, S] = {}
        #: For each unused channel, the time when it became unused.
        self._unused: dict[tuple[str, bool], float] = {}
        #: True if the ring should be refreshed as soon as possible.
        self._wanted = self._routes
        self._learning = False
        self._pause = PAUSE_FIRST_SECONDS
        self._not_before = self._clock()
        #: The time of the next periodic refresh.
        self._old = math.inf

    def target(self, key: str | None) -> tuple[int | str, S]:
        """Returns the leader of `key`, or else an endpoint.

        The first value is the leader's address or the endpoint's number, the second is its stub.
        """
        FORKS.check()
        if self._wanted or self._clock() >= self._old:
            self._begin()
        if key is not None and self._leaders and self._ring is not None:
            address = self._ring.leader(key)
            stub = self._leaders.get(address)
            if stub is not None:
                return address, stub
        return self.current()

    def metadata(self) -> Headers:
        """Returns the headers of a call: the caller's, and the known epoch."""
        return self.headers if self._ring is None else self.headers + self._ring.metadata

    def heard(self, *metadata: Iterable[Any] | None) -> None:
        """Checks response metadata for a different ring epoch."""
        for name, value in (item for part in metadata for item in part or ()):
            if name == EPOCH_KEY and self._ring is not None and value != self._ring.metadata[0][1]:
                self._wanted = True

    def failed(self, asked: int | str, error: KvError) -> None:
        """Notes that a node returned by `target` or `current` failed a call with `error`."""
        if isinstance(asked, int):
            super().failed(asked, error)
        if self._ring is None or isinstance(error, Overloaded):
            return
        if may_be_retried(error) or isinstance(error, DeadlineExceeded):
            if isinstance(asked, str):
                self._leaders.pop(asked, None)
            self._wanted = True

    def _forked(self) -> object:
        """See `Endpoints`."""
        self._forget()
        return super()._forked()

    def close(self) -> list[C]:
        """See `Endpoints`."""
        self._leaders = {}
        return super().close()

    def _begin(self) -> None:
        """Starts a ring refresh, unless one is running or the last one was too recent."""
        with self._lock:
            now = self._clock()
            if self.closed or self._learning or not (self._wanted or now >= self._old) or now < self._not_before:
                return
            self._learning = True
        self._start()

    def _start(self) -> None:
        """Runs `_learn` in the background."""
        raise NotImplementedError

    def _learned(self, ring: Ring | None) -> tuple[dict[str, C], list[C]]:
        """Installs the fetched ring, if any. Returns the leaders to connect to and the channels to close."""
        with self._lock:
            now = self._clock()
            same = ring is None or (self._ring is not None and ring.leaders == self._ring.leaders)
            self._pause = min(2 * self._pause, PAUSE_MAX_SECONDS) if same else PAUSE_FIRST_SECONDS
            self._not_before = now + self._pause
            if ring is None or self.closed:
                return {}, []
            self._ring, self._wanted, self._old = ring, False, now + RING_KEPT_SECONDS
            leading = dict.fromkeys(filter(self._may_be_asked, ring.leaders))
            self._leaders = {address: stub for address, stub in self._leaders.items() if address in leading}
            # Keep them open for a while, because calls may be in flight.
            unused = [at for at in self._open if at not in self._addresses and at[0] not in leading]
            self._unused = {at: self._unused.get(at, now) for at in unused}
            old = [at for at in unused if now - self._unused[at] > UNUSED_SECONDS]
            missing = [each for each in leading if each not in self._leaders][: LEADERS_MAX - len(self._leaders)]
            return {each: self._at((each, self.secure))[0] for each in missing}, [self._open.pop(at)[0] for at in old]

    def _may_be_asked(self, address: str) -> bool:
        """True if the address is known and the token, if any, would not be sent unencrypted."""
        login = self._login is not None and self._private
        return address != "" and (not login or is_private(address, self.secure))

    def _connected(self, address: str, health: bytes) -> None:
        """Records the health check result of the leader at `address`."""
        with self._lock:
            if health == SERVING and not self.closed:
                self._leaders[address] = self._at((address, self.secure))[1]
        self._wanted |= health != SERVING


class ThreadRouter(Router[grpc.Channel, KvServiceStub]):
    """Refreshes the ring in a thread."""

    def _start(self) -> None:
        threading.Thread(target=self._learn, name="kvstore-ring", daemon=True).start()

    def _learn(self) -> None:
        try:
            with FORKS:
                connecting, closing = self._learned(self._ask())
            with FORKS:
                checks = {
                    address: _health(channel).future(b"", timeout=CONNECT_SECONDS, metadata=self.headers)
                    for address, channel in connecting.items()
                }
                for address, check in checks.items():
                    self._connected(address, b"" if check.exception() else check.result())
                for channel in closing:
                    channel.close()
        except Exception:
            # Closing the client may close the channels during a refresh.
            if not self.closed:
                raise
        finally:
            self._learning = False

    def _ask(self) -> Ring | None:
        number, stub = self.current()
        try:
            return Ring(stub.GetRing(GetRingRequest(), timeout=RING_SECONDS, metadata=self.headers))
        except grpc.RpcError as failure:
            self.failed(number, from_rpc(failure, write=False))
        except (IndexError, ValueError):
            pass  # Treat an invalid ring as missing.
        return None


class LoopRouter(Router[grpc.aio.Channel, S]):
    """Refreshes the ring in an asyncio task."""

    _task: asyncio.Task[None] | None = None

    def _forked(self) -> object:
        """See `Endpoints`."""
        task, self._task = self._task, None
        return task, super()._forked()

    def close(self) -> list[grpc.aio.Channel]:
        """See `Endpoints`."""
        channels = super().close()
        if self._task is not None:
            self._task.cancel()
        return channels

    def _start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._learn())

    async def _learn(self) -> None:
        try:
            connecting, closing = self._learned(await self._ask())
            checks = {
                address: _health(channel)(b"", timeout=CONNECT_SECONDS, metadata=self.headers)
                for address, channel in connecting.items()
            }
            for address, check in checks.items():
                try:
                    self._connected(address, await check)
                except grpc.RpcError:
                    self._connected(address, b"")
            for channel in closing:
                FORKS.left(channel)
                await channel.close()
        finally:
            self._learning = False

    async def _ask(self) -> Ring | None:
        number, stub = self.current()
        try:
            answer = await cast(Any, stub).GetRing(GetRingRequest(), timeout=RING_SECONDS, metadata=self.headers)
            return Ring(answer)
        except grpc.RpcError as failure:
            self.failed(number, from_rpc(failure, write=False))
        except (IndexError, ValueError):
            pass  # Treat an invalid ring as missing.
        return None

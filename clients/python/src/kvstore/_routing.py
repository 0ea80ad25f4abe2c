"""Sends calls directly to the replicas of their shard: reads to any replica, and writes normally to the leader.

A router extends `Endpoints` with the ring (GetRing), which lists the replicas of each shard. It fetches the ring in
the background:

- on first use;
- when a response carries a different epoch;
- when a node fails to serve a call;
- periodically, because leaders can change without a new epoch.

It refreshes at most once a second, and less often while the ring is unchanged. A node is used only after a
background health check has succeeded. Calls never wait for any of this: without a usable node, they go to the
endpoints. A node that fails a call is not used again until the ring has been refreshed.

Nodes are reached at the ring's addresses, with TLS if all endpoints use TLS. If only some endpoints do, routing is
disabled.
"""

import asyncio
import math
import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any, cast
from weakref import WeakSet

import grpc
import grpc.aio
import xxhash

from kvstore._clock import grpc_timeout, monotonic
from kvstore._endpoints import Endpoints, Headers
from kvstore._fork import FORKS
from kvstore._hedging import HEALTH, SERVING, Hedger, LoopHedger, ThreadHedger
from kvstore._hook import TRACE_HEADERS, Trace
from kvstore._locking import advertised_ttl
from kvstore._multiplex import Stream
from kvstore._operations import Operation
from kvstore._renewal import ConnectLimit
from kvstore._request_ids import RequestIds
from kvstore._retry import may_be_retried
from kvstore._security import Security, is_private
from kvstore._workers import Workers, spawn
from kvstore.errors import DeadlineExceeded, KvError, Overloaded, from_rpc
from kvstore.v1.kv_pb2 import GetRingRequest, GetRingResponse, KeyGroups
from kvstore.v1.kv_pb2_grpc import KvServiceStub

#: The header with an epoch. Requests carry the client's epoch, and responses the server's if it differs.
EPOCH_KEY = "kvstore-epoch"
#: The maximum number of node connections besides the endpoints. Further nodes are reached through forwarding.
NODES_MAX = 64
#: With one shard, writes are spread while more than this many are in flight. Forwarding through followers relieves
#: the leader only if the followers can form large batches.
LEADER_WRITES_MAX = 128
#: The minimum seconds between ring refreshes. It doubles, up to the second number, while the ring
#: stays the same.
PAUSE_FIRST_SECONDS, PAUSE_MAX_SECONDS = 1.0, 15.0
#: The age in seconds at which the ring is refreshed.
RING_KEPT_SECONDS = 15.0
#: Time limits, in seconds, for the ring and for connecting to its nodes.
RING_SECONDS, CONNECT_SECONDS = 5.0, 2.0
#: Seconds for which the connection to a node without replicas is kept.
UNUSED_SECONDS = 60.0


def shard_of(key: str, shards: int) -> int:
    """Returns the shard of `key`: the number of its slice of the hash space."""
    return (xxhash.xxh64_intdigest(key.encode()) * shards) >> 64


def key_group(key: str, rule: KeyGroups | None) -> str:
    """Returns the part of `key` that is hashed: its leading segments, or the whole key if it has no more."""
    if rule is None:
        return key
    return rule.delimiter.join(key.split(rule.delimiter, rule.segments)[: rule.segments])


def _health(channel: Any) -> Any:
    """Returns the gRPC health check method of a channel."""
    return channel.unary_unary(HEALTH)


class Ring:
    """Maps keys to shards, and shards to nodes."""

    def __init__(self, answer: GetRingResponse) -> None:
        if answer.shards == 0 or answer.shards != len(answer.placements):
            raise ValueError(f"a ring of {answer.shards} shards names {len(answer.placements)} of them")
        self._groups = answer.key_groups if answer.HasField("key_groups") else None
        if self._groups is not None and (len(self._groups.delimiter) != 1 or self._groups.segments == 0):
            raise ValueError("a key group rule needs a delimiter of one character and at least one segment")
        #: The address of each shard's leader; empty where none is known.
        self.leaders = [""] * answer.shards
        #: The addresses of each shard's replicas that are up, including the leader.
        self.replicas: list[tuple[str, ...]] = [()] * answer.shards
        for placement in answer.placements:
            nodes = (answer.nodes[index] for index in placement.replicas)
            self.replicas[placement.shard] = tuple(node.address for node in nodes if node.up)
            if placement.HasField("leader"):
                self.leaders[placement.shard] = answer.nodes[placement.leader].address
        #: The headers of a call.
        self.metadata = ((EPOCH_KEY, str(answer.epoch)),)

    def shard(self, key: str) -> int:
        """Returns the shard of `key`."""
        shards = len(self.leaders)
        return 0 if shards == 1 else shard_of(key_group(key, self._groups), shards)

    def addresses(self) -> list[str]:
        """Returns the nodes of all shards, with duplicates. Leaders come first, because connections are limited."""
        return self.leaders + [address for replicas in self.replicas for address in replicas]


class Router[C, S](Endpoints[C, S]):
    """The non-blocking routing logic shared by both clients.

    Subclasses fetch the ring in `_start`.
    """

    HEDGER: type[Hedger] = Hedger

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        connect: Callable[[str, bool], C],
        stub: Callable[[C], S],
        *,
        route: bool,
        headers: Headers = (),
        security: Security | None = None,
        has_own_ca: bool = False,
        limit: ConnectLimit | None = None,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        super().__init__(endpoints, connect, stub, headers, security, has_own_ca=has_own_ca, limit=limit)
        self._clock = clock
        self._routes = route and len({secure for _, secure in self._addresses}) == 1
        #: The default TTL of locks, from the last GetRing response, or 0 before the first.
        self.lock_ttl = 0
        self._forget()

    def _forget(self) -> None:
        """Forgets the ring, and everything else that belongs to one process or event loop."""
        self._ring: Ring | None = None
        #: The nodes that are connected and passed their health check, by address.
        self._healthy: dict[str, S] = {}
        #: A private generator, so that calls do not disturb a sequence that the application has seeded.
        self._random = random.Random()
        #: One token for each write in flight. Unlike a counter, a set needs no lock and can be reset after a fork.
        self._writes: set[object] = set()
        #: Ends the call that `begin_call` has counted, if any. A signal handler cannot interrupt a built-in method.
        self.end_call = self._writes.discard
        #: For each unused channel, the time when it became unused.
        self._unused: dict[tuple[str, bool], float] = {}
        #: True if the ring should be refreshed as soon as possible.
        self._wanted = self._routes
        self._learning = False
        self._pause = PAUSE_FIRST_SECONDS
        self._not_before = self._clock()
        #: The time of the next periodic refresh.
        self._old = math.inf
        #: True if a call has another node to be hedged at.
        self.has_several_nodes = self.endpoint_count > 1
        self.hedger = self.HEDGER(self)
        self.request_ids = RequestIds()
        #: The `Multiplex` streams that may be running.
        self.streams: WeakSet[Stream] = WeakSet()

    def begin_call(self, operation: Operation[Any], token: object) -> bool:
        """Counts a write as in flight until `end_call(token)`. Returns whether any replica may receive the call."""
        if not operation.write or operation.policy != "leader-unless-busy":
            return operation.policy == "any-replica"
        self._writes.add(token)
        return len(self._writes) > LEADER_WRITES_MAX and self._ring is not None and len(self._ring.leaders) == 1

    def target(self, key: str | None, spread: bool = False) -> tuple[int | str, S, bool]:
        """Returns any healthy replica of `key` if `spread` is true, or else its leader, or else an endpoint.

        The values are the node's address or the endpoint's number, its stub, and whether the node is a follower.
        """
        if self._renewal.is_due():
            self._renew()
        if self._wanted or self._clock() >= self._old:
            FORKS.check()
            self._begin()
        ring = self._ring
        if key is not None and ring is not None:
            shard = ring.shard(key)
            address = (spread and self._any_replica(ring.replicas[shard])) or ring.leaders[shard]
            stub = self._healthy.get(address)
            if stub is not None:
                return address, stub, address != ring.leaders[shard]
        return *self.current(), False

    def _any_replica(self, replicas: tuple[str, ...]) -> str | None:
        """Returns a healthy replica that is about to receive a shared message, or else a random one."""
        if len(replicas) == 1:
            return replicas[0] if replicas[0] in self._healthy else None

        for address in replicas:
            stub: Any = self._healthy.get(address)
            if stub is not None and stub.pipeline.is_gathering():
                return address

        healthy = [address for address in replicas if address in self._healthy]
        return self._random.choice(healthy) if healthy else None

    def _renew(self) -> None:
        """Replaces the channels, so that new calls use the current settings."""
        FORKS.check()
        with FORKS, self._lock:
            if self._renewal.is_due() and not self.closed:
                self._renewal.renew(list(self._open.values()))
                self._open = {}
                self._healthy = {address: self._at((address, self.secure))[1] for address in self._healthy}

    def metadata(self, trace: Trace = ()) -> Headers:
        """Returns the headers of a unary call: the client's, the call's trace context, and the known epoch."""
        headers = self.headers
        if trace:
            headers = (*(header for header in headers if header[0] not in TRACE_HEADERS), *trace)
        return headers if self._ring is None else headers + self._ring.metadata

    def heard(self, *metadata: Iterable[Any] | None) -> None:
        """Checks response metadata for a different ring epoch."""
        for name, value in (item for part in metadata for item in part or ()):
            if name == EPOCH_KEY:
                self.heard_epoch(value)

    def heard_epoch(self, epoch: str) -> None:
        """Notes the epoch of a node's ring."""
        if self._ring is not None and epoch != self._ring.metadata[0][1]:
            self._wanted = True

    def failed(self, asked: int | str, error: KvError) -> None:
        """Notes that a node returned by `target` or `current` failed a call with `error`."""
        if isinstance(asked, int):
            super().failed(asked, error)
        if self._ring is None or isinstance(error, Overloaded):
            return
        if may_be_retried(error) or isinstance(error, DeadlineExceeded):
            if isinstance(asked, str):
                with self._lock:
                    self._healthy.pop(asked, None)
            self._wanted = True

    def stubs_except(self, stub: S) -> list[S]:
        """Returns the stubs of the endpoints and of the ring's nodes, except `stub`."""
        with self._lock:
            addresses = [] if self.closed else list(dict.fromkeys([*self._addresses, *self._open]))
            return [other for address in addresses if (other := self._at(address)[1]) is not stub]

    def avoid(self, silent: S, substitute: S) -> None:
        """Directs later calls away from a silent node."""
        with self._lock:
            stubs = [self._open[address][1] if address in self._open else None for address in self._addresses]
            if stubs[self._next] is silent:
                self._next = stubs.index(substitute) if substitute in stubs else (self._next + 1) % len(stubs)
            self._healthy = {address: stub for address, stub in self._healthy.items() if stub is not silent}
            self._wanted |= self._ring is not None

    def reconnect(self, stub: S) -> None:
        """Makes later calls open a new connection instead of using that of `stub`. Calls in flight continue."""
        with self._lock:
            if replaced := [pair for pair in self._open.values() if pair[1] is stub]:
                self._healthy = {address: other for address, other in self._healthy.items() if other is not stub}
                self._open = {address: pair for address, pair in self._open.items() if pair[1] is not stub}
                self._renewal.retire(replaced)

    def _forked(self) -> object:
        """See `Endpoints`."""
        self._forget()
        return super()._forked()

    def close(self) -> list[C]:
        """See `Endpoints`."""
        self._healthy = {}
        return super().close()

    def _begin(self) -> None:
        """Starts a ring refresh, unless one is running or the last one was too recent."""
        with self._lock:
            now = self._clock()
            if self.closed or self._learning or not (self._wanted or now >= self._old) or now < self._not_before:
                return
            try:
                self._learning = True
                self._start()
            except BaseException:
                self._learning = False
                raise

    def _start(self) -> None:
        """Runs `_learn` in the background."""
        raise NotImplementedError

    def _learned(self, ring: Ring | None) -> tuple[dict[str, tuple[C, S]], list[C]]:
        """Installs the fetched ring, if any. Returns the nodes to connect to and the channels to close."""
        with self._lock:
            now = self._clock()
            same = ring is None or (self._ring is not None and ring.addresses() == self._ring.addresses())
            self._pause = min(2 * self._pause, PAUSE_MAX_SECONDS) if same else PAUSE_FIRST_SECONDS
            self._not_before = now + self._pause
            if ring is None or self.closed:
                return {}, []
            self._ring, self._wanted, self._old = ring, False, now + RING_KEPT_SECONDS
            used = list(filter(self._may_be_asked, dict.fromkeys(ring.addresses())))[:NODES_MAX]
            self._healthy = {address: stub for address, stub in self._healthy.items() if address in used}
            self.has_several_nodes = max(self.endpoint_count, len(used)) > 1
            # Keep them open for a while, because calls may be in flight.
            unused = [at for at in self._open if at not in self._addresses and at[0] not in used]
            self._unused = {at: self._unused.get(at, now) for at in unused}
            old = [at for at in unused if now - self._unused[at] > UNUSED_SECONDS]
            missing = [each for each in used if each not in self._healthy]
            return {each: self._at((each, self.secure)) for each in missing}, [self._open.pop(at)[0] for at in old]

    def _may_be_asked(self, address: str) -> bool:
        """True if the address is known, and if a client that expects TLS may connect to it."""
        return address != "" and (not self._expects_tls or is_private(address, self.secure))

    def _connected(self, address: str, health: bytes) -> None:
        """Records the health check result of the node at `address`."""
        with self._lock:
            if health == SERVING and not self.closed:
                self._healthy[address] = self._at((address, self.secure))[1]
        self._wanted |= health != SERVING


class ThreadRouter(Router[grpc.Channel, KvServiceStub]):
    """Refreshes the ring in a thread."""

    HEDGER = ThreadHedger

    def _forget(self) -> None:
        super()._forget()
        self.workers = Workers()

    def _start(self) -> None:
        # Routing is optional, so a call does not fail because the process has too many threads, or is exiting.
        try:
            spawn(self._learn)
        except RuntimeError:
            self._learning = False

    def _learn(self) -> None:
        try:
            with FORKS:
                connecting, closing = self._learned(self._ask())
            with FORKS:
                checks = {
                    address: _health(channel).future(b"", timeout=grpc_timeout(CONNECT_SECONDS), metadata=self.headers)
                    for address, (channel, _) in connecting.items()
                }
                for address, check in checks.items():
                    self._connected(address, b"" if check.exception() else check.result())
                for channel in closing:
                    channel.close()
        except ValueError:
            self._wanted = True  # A channel was closed meanwhile.
        except Exception:
            # Closing the client may close the channels during a refresh.
            if not self.closed:
                raise
        finally:
            self._learning = False

    def _ask(self) -> Ring | None:
        number, stub = self.current()
        try:
            answer, call = stub.GetRing.with_call(
                GetRingRequest(), timeout=grpc_timeout(RING_SECONDS), metadata=self.headers
            )
            self.lock_ttl = advertised_ttl(call.initial_metadata())
            return Ring(answer)
        except grpc.RpcError as failure:
            self.failed(number, from_rpc(failure, write=False))
        except IndexError, ValueError:
            pass  # Treat an invalid ring as missing.
        return None


class LoopRouter[S](Router[grpc.aio.Channel, S]):
    """Refreshes the ring in an asyncio task."""

    HEDGER = LoopHedger
    _task: asyncio.Task[None] | None = None

    def _forked(self) -> object:
        """See `Endpoints`."""
        task, self._task = self._task, None
        return task, super()._forked()

    def close(self) -> list[grpc.aio.Channel]:
        """See `Endpoints`."""
        channels = super().close()
        if self._task is not None and not self._task.get_loop().is_closed():
            self._task.cancel()
        return channels

    def detach(self) -> list[grpc.aio.Channel]:
        """Drops the state of a closed event loop, and returns its channels to close."""
        self._task = None
        self._forget()
        return self._take_channels()

    def _start(self) -> None:
        # An eager task would take the lock that the caller holds.
        self._task = asyncio.Task(self._learn(), loop=asyncio.get_running_loop())

    async def _learn(self) -> None:
        try:
            connecting, closing = self._learned(await self._ask())
            checks = {
                address: _health(channel)(b"", timeout=grpc_timeout(CONNECT_SECONDS), metadata=self.headers)
                for address, (channel, _) in connecting.items()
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
            call = cast(Any, stub).GetRing(GetRingRequest(), timeout=grpc_timeout(RING_SECONDS), metadata=self.headers)
            answer = await call
            self.lock_ttl = advertised_ttl(await call.initial_metadata())
            return Ring(answer)
        except grpc.RpcError as failure:
            self.failed(number, from_rpc(failure, write=False))
        except IndexError, ValueError:
            pass  # Treat an invalid ring as missing.
        return None

"""Makes clients safe across `os.fork`, which gunicorn, Celery and multiprocessing use.

A forked child has none of gRPC's threads. gRPC reinitializes itself in the child, but only if no thread was inside
gRPC during the fork. Otherwise, the child's calls hang past their deadline or crash, and may disturb the parent's
connections.

A fork therefore half-closes the streams of pipelined calls and waits for all calls to finish, while new calls wait for
the fork, usually for milliseconds. The child then opens its own connections. If a call does not finish in time, or a
session or an open `AsyncClient` keeps gRPC busy, every use of a client in the child raises an error that explains this.
Other users of gRPC in the process are not tracked.
"""

import gc
import os
import threading
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Any, Protocol
from weakref import WeakSet, ref

import grpc

#: The longest time that a fork waits for calls to end. It exceeds the connect timeout.
WAIT_SECONDS = 3.0
_SUPPORT = os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower()
#: True if gRPC's Python part also resets itself. Its hook hangs in a child that was forked during a call,
#: so forks wait for every call to end.
GRPC_FORK_SUPPORT = _SUPPORT in ("1", "true", "yes")
#: True if gRPC does not reset itself after a fork.
NO_FORK_SUPPORT = _SUPPORT in ("0", "false", "no")


class Follower(Protocol):
    """An object that must be reset in a forked child."""

    def _forked(self) -> object:
        """Runs in the child, which has one thread. Returns the parent's connections."""


class Forks:
    """Prevents forks during calls. Wrap everything that a thread does inside gRPC in `with FORKS:`."""

    def __init__(self) -> None:
        self._renew()
        #: The id of each thread inside gRPC, once for each nested block.
        self._inside: list[int] = []
        self._forking = 0
        self._registered = False
        self._staying: WeakSet[object] = WeakSet()
        self._followers: WeakSet[Follower] = WeakSet()
        #: Connections of the parent. gRPC would close them if they were dropped.
        self._parents: list[object] = []
        #: Streams that a fork cancels, because they are cheap to reopen.
        self._streams: WeakSet[Any] = WeakSet()
        #: Streams that a fork half-closes, because their calls should finish.
        self._pipelined: WeakSet[Any] = WeakSet()
        #: Counts the forks that this process has begun or comes from.
        self.count = 0
        self._broken = False
        self._collect_before_fork = False
        #: A channel that never connects or closes. It keeps gRPC initialized.
        self._idle_channel: grpc.Channel | None = None

    def _renew(self) -> None:
        # The lock is taken directly, because a signal handler can interrupt the condition's `__exit__`.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)

    @property
    def is_forking(self) -> bool:
        """True while a fork waits for calls to end."""
        return self._forking > 0

    def __enter__(self) -> None:
        thread = threading.get_ident()
        with self._lock:
            while self._forking and thread not in self._inside:
                self._changed.wait()
            self._inside.append(thread)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._lock:
            # The list is empty in a child that was forked inside the block.
            if (thread := threading.get_ident()) in self._inside:
                self._inside.remove(thread)
            if self._forking:
                self._changed.notify_all()

    def run_unless_forking(self, action: Callable[[], None]) -> None:
        """Runs `action` as if in `with FORKS:`, but skips it during a fork, because a finalizer must not wait."""
        with self._lock:
            if self._forking:
                return
            self._inside.append(threading.get_ident())
        try:
            action()
        finally:
            self.__exit__(None, None, None)

    def follow(self, follower: Follower) -> None:
        """Registers `follower` to be reset in a forked child."""
        self._followers.add(follower)

    def stays(self, inside: object) -> None:
        """Records that `inside` keeps a thread in gRPC until `left` is called or it is garbage collected."""
        self._staying.add(inside)

    def left(self, inside: object) -> None:
        """Records that `inside` no longer keeps a thread in gRPC."""
        self._staying.discard(inside)
        self._collect_before_fork = True

    def ends(self, stream: Any) -> None:
        """Makes the next fork cancel `stream`, a gRPC call that is only read inside `with FORKS:`."""
        with self._lock:
            self._streams.add(stream)
            late = self._forking > 0
        # Called without the lock, because gRPC runs the callback while holding its own lock.
        stream.add_callback(partial(self._ended, ref(stream)))
        if late:
            stream.cancel()

    def half_closes(self, stream: Any) -> None:
        """Makes the next fork half-close `stream`, whose thread stays inside `with FORKS:` until the stream ends."""
        with self._lock:
            self._pipelined.add(stream)
            late = self._forking > 0
        if late:
            stream.half_close()

    def _ended(self, stream: ref[Any]) -> None:
        with self._lock:
            if (alive := stream()) is not None:
                self._streams.discard(alive)
            self._changed.notify_all()

    def check(self) -> None:
        """Raises an error if gRPC cannot work here because of a fork."""
        if self._broken:
            raise RuntimeError(
                "this process was forked while its parent was inside gRPC (in a call, a session or an open AsyncClient) or with"
                " GRPC_ENABLE_FORK_SUPPORT=0, so that gRPC cannot work here; fork before the first call, or start the process by"
                " the method 'spawn' or 'forkserver'"
            )

    def register(self) -> None:
        """Installs the fork hooks, and keeps gRPC initialized for the rest of the process.

        Call this after gRPC has started. The hook registered last runs first before a fork, and all calls must have
        finished before gRPC's own hook runs.
        """
        if not hasattr(os, "register_at_fork"):
            return

        # When its last channel is freed, gRPC shuts down on a background thread, which a fork cannot wait for. A child
        # that is forked during the shutdown hangs when it opens a channel.
        if self._idle_channel is None:
            self._idle_channel = grpc.insecure_channel("127.0.0.1:0")

        with self._lock:
            if self._registered:
                return
            self._registered = True
        os.register_at_fork(before=self._before, after_in_parent=self._after, after_in_child=self._in_child)

    def _before(self) -> None:
        if self._collect_before_fork:
            # grpc.aio stops its polling thread only when its last call and channel are freed. The traceback of a failed
            # or cancelled call can keep them in a reference cycle after the client is closed.
            self._collect_before_fork = False
            gc.collect()
        with self._lock:
            self._forking += 1
            self.count += 1
            streams, pipelined = list(self._streams), list(self._pipelined)
        for stream in pipelined:
            stream.half_close()
        for stream in streams:
            stream.cancel()
        with self._lock:
            if GRPC_FORK_SUPPORT or not self._staying:
                self._changed.wait_for(self._is_still, None if GRPC_FORK_SUPPORT else WAIT_SECONDS)

    def _is_still(self) -> bool:
        return not self._has_calls() and not (GRPC_FORK_SUPPORT and self._streams)

    def _has_calls(self) -> bool:
        # The forking thread's own entries are left by signal handlers that have interrupted `__enter__` or `__exit__`.
        return any(thread != threading.get_ident() for thread in self._inside)

    def _after(self) -> None:
        with self._lock:
            self._forking -= 1
            self._changed.notify_all()

    def _in_child(self) -> None:
        self._renew()
        self._broken = self._broken or NO_FORK_SUPPORT or self._has_calls() or len(self._staying) > 0
        self._inside, self._forking, self._pipelined = [], 0, WeakSet()
        self._parents += [follower._forked() for follower in self._followers]

        # gRPC's fork support closes inherited channels, so the child needs its own idle channel.
        self._parents.append(self._idle_channel)
        self._idle_channel = None


FORKS = Forks()

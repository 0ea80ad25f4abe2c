"""Hedged requests: repeats an attempt at another node if its own node has gone silent.

See "Hedging" in clients/SPECIFICATION.md. One timer serves all attempts, because a timer or a task for each would be
a large part of a small call's cost.
"""

from __future__ import annotations

import asyncio
import math
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio

from kvstore._attempt import Attempt
from kvstore._clock import grpc_timeout, monotonic
from kvstore._fork import FORKS
from kvstore._operations import GET_RING, Operation
from kvstore._retry import may_be_retried
from kvstore._workers import spawn
from kvstore.errors import DeadlineExceeded, from_rpc

if TYPE_CHECKING:
    from kvstore._routing import Router

#: How long an attempt waits before each probe of its node.
PROBE_DELAY_SECONDS = 0.3
#: How much earlier than the other nodes the attempt's node gets its health check.
HEAD_START_SECONDS = 0.4
#: How long a client sends no hedge after one was needless.
PAUSE_SECONDS = 5.0
SWEEP_SECONDS = 0.05
#: The time limit of a health check, including its connection.
CHECK_SECONDS = 2.0
#: The health check of nodes (grpc.health.v1): the method, and the answer "serving". An empty
#: request asks for all services.
HEALTH, SERVING = "/grpc.health.v1.Health/Check", b"\x08\x01"


def may_hedge(operation: Operation[Any]) -> bool:
    """True if a duplicate is harmless, even if it arrives after the call has returned."""
    if not operation.write:
        # GetRing has its own failover, and a duplicate of a long poll would claim jobs that nothing runs.
        return operation is not GET_RING and operation.wait is None
    return operation.name in ("renew_leases", "revoke_lease") or bool(getattr(operation.request, "request_id", ""))


def _hedge_failed(attempt: Attempt, failure: grpc.RpcError) -> None:
    """Keeps the error of a hedge if another node would return the same."""
    error = from_rpc(failure, write=attempt.operation.write)
    if not may_be_retried(error) and not isinstance(error, DeadlineExceeded):
        attempt.error = error


def _hedge_ended(attempt: Attempt) -> None:
    if attempt.is_superseded():
        attempt.supersede()
    else:
        attempt.probed_at = monotonic()


class Hedger:
    """Tracks the attempts of one client. Subclasses do the I/O."""

    def __init__(self, router: Router[Any, Any]) -> None:
        self._router = router
        self._attempts: set[Attempt] = set()
        #: Prevents further hedges of an attempt. A signal handler cannot interrupt a built-in method.
        self.end = self._attempts.discard
        self._is_sweeping = False
        self._paused_until = 0.0

    def begin(self, attempt: Attempt) -> None:
        """Registers an attempt, which must be passed to `end`."""
        if self._router.has_several_nodes:
            self._attempts.add(attempt)
            if not self._is_sweeping:
                self._start_sweeping()

    def pause(self) -> None:
        """Records that an attempt has succeeded before its hedge."""
        self._paused_until = monotonic() + PAUSE_SECONDS

    def _start_sweeping(self) -> None:
        raise NotImplementedError

    def _take_due(self) -> list[Attempt]:
        """Returns the attempts whose nodes should be probed now."""
        now = monotonic()
        if now < self._paused_until:
            return []

        due = [
            attempt
            for attempt in list(self._attempts)
            if now - max(attempt.began_at, attempt.probed_at) >= PROBE_DELAY_SECONDS
        ]
        for attempt in due:
            attempt.probed_at = math.inf
        return [attempt for attempt in due if may_hedge(attempt.operation)]

    def _send(self, attempt: Attempt, substitute: Any) -> Any:
        """Sends a hedge. Returns its response or its awaitable call, or `None` if the attempt has ended."""
        # The caller ends the attempt before it reads this flag, so no hedge is sent unnoticed.
        attempt.is_hedged = True
        if attempt not in self._attempts or self._router.closed:
            return None
        method = getattr(substitute, attempt.operation.method)
        left = grpc_timeout(attempt.deadline - monotonic())
        return method(attempt.operation.request, timeout=left, metadata=self._router.metadata(attempt.trace))

    def _health(self, stub: Any) -> Any:
        return stub.channel.unary_unary(HEALTH)


class LoopHedger(Hedger):
    """Hedges in asyncio tasks."""

    def __init__(self, router: Router[Any, Any]) -> None:
        super().__init__(router)
        #: The running probe of each node's stub, which all of its attempts share.
        self._probes: dict[Any, asyncio.Task[Any]] = {}
        #: The loop keeps only weak references to tasks.
        self._tasks: set[asyncio.Task[Any]] = set()

    def _start_sweeping(self) -> None:
        self._is_sweeping = True
        asyncio.get_running_loop().call_later(SWEEP_SECONDS, self._sweep)

    def _sweep(self) -> None:
        self._is_sweeping = False
        if self._attempts and not self._router.closed:
            self._start_sweeping()
            for attempt in self._take_due():
                self._spawn(self._hedge(attempt))

    def _spawn(self, work: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _hedge(self, attempt: Attempt) -> None:
        if attempt.stub not in self._probes:
            self._probes[attempt.stub] = self._spawn(self._probe(attempt.stub))
            self._probes[attempt.stub].add_done_callback(lambda _: self._probes.pop(attempt.stub))
        substitute = await self._probes[attempt.stub]

        try:
            if substitute is not None and (call := self._send(attempt, substitute)) is not None:
                attempt.answer = await call
        except grpc.RpcError as failure:
            _hedge_failed(attempt, failure)
        except grpc.aio.UsageError:
            pass  # A channel was closed meanwhile.
        _hedge_ended(attempt)

    async def _probe(self, stub: Any) -> Any:
        """Returns the first other node that passes a health check, unless the node of `stub` responds before it."""
        own_check = self._spawn(self._check(stub))
        if (await asyncio.wait([own_check], timeout=HEAD_START_SECONDS))[0]:
            return None

        checks = [own_check, *(self._spawn(self._check(other)) for other in self._router.stubs_except(stub))]
        for check in asyncio.as_completed(checks):
            if (first := await check) is stub:
                return None
            if first is not None:
                self._router.avoid(stub, first)
                return first
        return None

    async def _check(self, stub: Any) -> Any:
        """Returns `stub` if its node passes a health check."""
        try:
            health = await self._health(stub)(b"", timeout=grpc_timeout(CHECK_SECONDS), metadata=self._router.headers)
        except grpc.RpcError, grpc.aio.UsageError:
            return None
        return stub if health == SERVING else None


class ThreadHedger(Hedger):
    """Hedges in threads."""

    #: The sweeping thread exits after this many sweeps without an attempt.
    IDLE_SWEEPS = 20

    def __init__(self, router: Router[Any, Any]) -> None:
        super().__init__(router)
        self._lock = threading.Lock()
        #: The running probe of each node's stub, which all of its attempts share.
        self._probes: dict[Any, Future[Any]] = {}

    def _start_sweeping(self) -> None:
        with self._lock:
            if not self._is_sweeping:
                self._is_sweeping = self._spawn(self._sweep)

    def _spawn(self, work: Callable[..., None], *given: Any) -> bool:
        """Starts a thread. Returns false if the process has too many threads, or is exiting."""
        try:
            spawn(work, *given)
        except RuntimeError:
            return False
        return True

    def _sweep(self) -> None:
        idle = 0
        while idle < self.IDLE_SWEEPS and not self._router.closed:
            time.sleep(SWEEP_SECONDS)
            idle = 0 if self._attempts else idle + 1
            for attempt in self._take_due():
                self._spawn(self._hedge, attempt)

        with self._lock:
            self._is_sweeping = False
        # An attempt may have begun just before the flag was cleared.
        if self._attempts and not self._router.closed:
            self._start_sweeping()

    def _hedge(self, attempt: Attempt) -> None:
        try:
            with FORKS:
                if (substitute := self._substitute_for(attempt.stub)) is not None:
                    attempt.answer = self._send(attempt, substitute)
        except grpc.RpcError as failure:
            _hedge_failed(attempt, failure)
        except ValueError:
            pass  # A channel was closed meanwhile.
        _hedge_ended(attempt)

    def _substitute_for(self, stub: Any) -> Any:
        own: Future[Any] = Future()
        if (shared := self._probes.setdefault(stub, own)) is not own:
            return shared.result()

        substitute = None
        try:
            substitute = self._probe(stub)
            return substitute
        finally:
            del self._probes[stub]
            own.set_result(substitute)

    def _probe(self, stub: Any) -> Any:
        """Returns the first other node that passes a health check, unless the node of `stub` responds before it."""
        results: queue.SimpleQueue[Any] = queue.SimpleQueue()
        checks = [self._check(stub, results)]
        try:
            try:
                results.get(timeout=HEAD_START_SECONDS)
                return None
            except queue.Empty:
                checks.extend(self._check(other, results) for other in self._router.stubs_except(stub))

            first = next(filter(None, (results.get() for _ in checks)), stub)
            if first is stub:
                return None
            self._router.avoid(stub, first)
            return first
        finally:
            for check in checks:
                check.cancel()

    def _check(self, stub: Any, results: queue.SimpleQueue[Any]) -> Any:
        """Starts a health check, which adds `stub` to `results` if it passes, and otherwise `None`."""

        def finished(check: Any) -> None:
            serves = not check.cancelled() and check.exception() is None and check.result() == SERVING
            results.put(stub if serves else None)

        check = self._health(stub).future(b"", timeout=grpc_timeout(CHECK_SECONDS), metadata=self._router.headers)
        check.add_done_callback(finished)
        return check

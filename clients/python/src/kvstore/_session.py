"""Pipelined operations for the blocking client: many in flight on one stream, each with its own future."""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextlib import ExitStack
from contextvars import Context, copy_context
from types import TracebackType
from typing import TYPE_CHECKING, Any

from kvstore import _green as green
from kvstore._fork import FORKS
from kvstore._hook import CallHook, HookScope, Trace
from kvstore._liveness import Liveness
from kvstore._multiplex import Reply
from kvstore._multiplex_io import ThreadStream
from kvstore._operations import Operation
from kvstore._session_operations import SessionOperations
from kvstore._session_streams import SessionCall, SessionStreams
from kvstore._streams import Slot
from kvstore._workers import spawn
from kvstore.errors import Unavailable

if TYPE_CHECKING:
    from kvstore._routing import Router


class Session(SessionOperations):
    """A thread-safe stream of pipelined operations. Use it as `with client.session() as session:`.

    The methods mirror those of `Client` and return futures. They block while `window` operations are in flight, so a
    future's callback must not call them. Operations on the same key take effect in the order they were started.

    Nothing is retried. If the stream breaks, the session ends and all pending operations fail, writes with
    `OutcomeUnknown`. Leaving the block waits for all responses and raises the stream's error, if any. The error of an
    individual operation is reported only through its future.
    """

    def __init__(
        self,
        router: Router[Any, Any],
        endpoint: int,
        slot: Slot[Any],
        window: int,
        timeout: float,
        hook: CallHook | None,
    ) -> None:
        """Use `Client.session` instead."""
        green.check_background_stream("a session")
        self._window = window
        self._hook = hook
        self._streams = _Streams(router, endpoint, slot, timeout)

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            self.close()
        else:
            self._streams.cancel()
            self._streams.wait_until_finished()

    def close(self) -> None:
        """Waits for all responses and closes the stream. Raises the stream's error, if any."""
        self._streams.half_close()
        self._streams.wait_until_finished()
        self._streams.check()

    def _run[T](self, operation: Operation[T]) -> Future[T]:
        if self._hook is None:
            return self._send(operation, (), None)

        # The hook ends in another thread, so it gets a context of its own.
        context, scope = copy_context(), HookScope(self._hook, operation.method)
        trace = context.run(scope.__enter__)
        try:
            return self._send(operation, trace, (context, scope))
        except Exception as error:
            context.run(scope.__exit__, type(error), error, error.__traceback__)
            raise

    def _send[T](self, operation: Operation[T], trace: Trace, hook: tuple[Context, HookScope] | None) -> Future[T]:
        streams = self._streams
        call = _FutureCall(operation, streams, trace, hook)
        with streams.lock:
            while streams.pending() >= self._window and not streams.is_closed and streams.broken is None:
                if threading.get_ident() == streams.stream.reader:
                    raise RuntimeError("a future's callback cannot wait for the session's window; use another thread")
                streams.changed.wait()
            streams.add(call)
        return call.future


class _FutureCall[T](SessionCall[T]):
    def __init__(
        self, operation: Operation[T], streams: _Streams, trace: Trace, hook: tuple[Context, HookScope] | None
    ) -> None:
        super().__init__(operation, streams.router, trace)
        self._streams = streams
        self._hook = hook
        self.future: Future[T] = Future()
        # The operation cannot be cancelled once it is queued, so cancelling the future would only hide its result.
        self.future.set_running_or_notify_cancel()

    def finish(self, reply: Reply) -> None:
        with self._streams.lock:
            self._streams.changed.notify()
        try:
            result = self.result_of(reply) if self._hook is None else self._hook[0].run(self._end_hook, reply)
        except Exception as error:
            self.future.set_exception(error)
        else:
            self.future.set_result(result)

    def _end_hook(self, reply: Reply) -> T:
        assert self._hook is not None
        with ExitStack() as stack:
            stack.push(self._hook[1])
            return self.result_of(reply)


class _Streams(SessionStreams[ThreadStream]):
    def __init__(self, router: Router[Any, Any], endpoint: int, slot: Slot[Any], timeout: float) -> None:
        super().__init__(ThreadStream, router, endpoint, slot, timeout)
        #: Signals a result, and the end of the session.
        self.changed = threading.Condition(self.lock)
        self._is_finished = False
        FORKS.follow(self)
        self.open()

    def _monitor(self, stream: ThreadStream, liveness: Liveness, stub: Any) -> None:
        self._is_finished = False
        spawn(liveness.monitor, stub, stream.ended)

    def _finished(self) -> None:
        with self.lock:
            # A future's callback may have moved the session to a new stream.
            self._is_finished = self.stream.ended.is_set()
            self.changed.notify_all()

    def half_close(self) -> None:
        with self.lock:
            super().half_close()
            self.changed.notify_all()

    def wait_until_finished(self) -> None:
        with self.lock:
            if not self._is_finished and threading.get_ident() == self.stream.reader:
                raise RuntimeError("a future's callback cannot wait for the session's end; use another thread")
            self.changed.wait_for(lambda: self._is_finished)

    def _forked(self) -> object:
        """Marks the session as broken in a forked child, because the stream belongs to the parent."""
        parents = self.stream, self._successor
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.stream, self._successor = ThreadStream(self, is_ordered=True), None
        self.stream.abandon()
        self._may_move, self._is_finished = False, True
        self.broken = Unavailable("the session belongs to the parent of this forked process", "UNAVAILABLE")
        return parents

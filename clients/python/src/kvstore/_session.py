"""Pipelined operations for the blocking client: many in flight on one stream, each with its own future."""

import copy
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from types import TracebackType
from typing import Any

import grpc

from kvstore import _green as green
from kvstore._endpoints import Headers
from kvstore._fork import FORKS
from kvstore._liveness import PROBE_MAX_SECONDS, Liveness
from kvstore._operations import Operation
from kvstore._renewal import Handover
from kvstore._session_operations import SessionOperations
from kvstore._streams import Slot
from kvstore.errors import KvError, Unavailable, from_rpc, from_status, from_transport
from kvstore.v1.kv_pb2 import SessionRequest, SessionResponse
from kvstore.v1.kv_pb2_grpc import KvServiceStub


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
        stub: KvServiceStub,
        window: int,
        on_broken: Callable[[KvError], None],
        headers: Headers = (),
        on_ended: Callable[[], None] = lambda: None,
        timeout: float = PROBE_MAX_SECONDS,
        slot: Slot[Any] | None = None,
    ) -> None:
        green.check_background_stream("a session")

        self._window = window
        self._on_broken = on_broken
        self._headers = headers
        self._timeout = timeout
        self._handover = Handover(slot)
        # The class is looked up here, because gevent may replace it after this module was imported.
        self._outgoing: queue.SimpleQueue[SessionRequest | None] = queue.SimpleQueue()
        # Guards the following fields, and the order of the queue.
        self._changed = threading.Condition()
        self._in_flight: dict[int, tuple[Operation[Any], Future[Any]]] = {}
        self._started = 0
        self._closed = False
        self._broken: KvError | None = None
        FORKS.follow(self)
        self._open(stub, on_ended)
        self._start_reader()

    def _open(self, stub: KvServiceStub, on_ended: Callable[[], None]) -> None:
        """Opens a stream that sends the current queue."""
        with FORKS:
            self._call = stub.Session(self._requests(self._outgoing), metadata=self._headers)
            FORKS.stays(self)
        self._cancel: Callable[[], object] = self._call.cancel
        self._on_ended = on_ended

        self._liveness = Liveness(
            self._timeout, self._headers, lambda: bool(self._in_flight) or self._closed, self._call.cancel
        )
        self._ended = threading.Event()
        threading.Thread(
            target=self._liveness.monitor, args=(stub, self._ended), name="kvstore-liveness", daemon=True
        ).start()

    def _start_reader(self) -> None:
        self._reader = threading.Thread(target=self._read, name="kvstore-session", daemon=True)
        self._reader.start()

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            self.close()
        else:
            with self._changed:
                self._handover.slot = None
            self._half_close()
            self._cancel()
            self._reader.join()

    def _forked(self) -> object:
        """Marks the session as broken in a forked child, because the stream belongs to the parent."""
        self._changed = threading.Condition()
        self._cancel = lambda: None
        self._handover.slot = None
        self._broken = Unavailable("the session belongs to the parent of this forked process", "UNAVAILABLE")
        return self._call

    def close(self) -> None:
        """Waits for all responses and closes the stream. Raises the stream's error, if any."""
        self._half_close()
        self._reader.join()
        # The end of an idle stream with a replaced certificate is not an error.
        if self._broken is not None and not self._handover.is_due():
            raise self._broken

    def _run[T](self, operation: Operation[T]) -> Future[T]:
        future: Future[T] = Future()
        # The operation cannot be cancelled once it is queued, so cancelling the future would only hide its result.
        future.set_running_or_notify_cancel()
        with self._changed:
            if len(self._in_flight) >= self._window and threading.current_thread() is self._reader:
                raise RuntimeError("a future's callback cannot wait for the session's window; use another thread")
            self._changed.wait_for(
                lambda: len(self._in_flight) < self._window or self._closed or self._broken is not None
            )
            if not self._closed and self._handover.is_due():
                self._begin_handover()
            if why := refusal(self._closed, self._broken):
                raise why
            self._started += 1
            self._in_flight[self._started] = (operation, future)
            self._outgoing.put(request(self._started, operation))
        return future

    def _begin_handover(self) -> None:
        self._handover.last_sent = self._started
        self._outgoing.put(None)
        self._outgoing = queue.SimpleQueue()

        # The reader completes the handover, unless the stream has already ended.
        if self._broken is not None and self._handover.complete((), self._open):
            self._broken = None
            self._start_reader()

    def _half_close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
            self._outgoing.put(None)

    @staticmethod
    def _requests(outgoing: queue.SimpleQueue[SessionRequest | None]) -> Iterator[SessionRequest]:
        # gRPC runs this in a thread of its own.
        while (message := outgoing.get()) is not None:
            yield message

    def _read(self) -> None:
        while self._read_stream():
            pass

    def _read_stream(self) -> bool:
        """Delivers the responses of one stream. Returns true if another stream has replaced it."""
        failure: grpc.RpcError | str = "the server has ended the session early"
        try:
            for answer in self._call:
                self._liveness.responded()
                self._settle(answer)
        except grpc.RpcError as error:
            failure = error
        FORKS.left(self)
        self._on_ended()
        self._ended.set()

        failure = self._liveness.failure or failure
        with self._changed:
            if self._handover.complete(self._in_flight, self._open):
                return True

            left = list(self._in_flight.items())
            self._in_flight.clear()
            if isinstance(failure, grpc.RpcError) or self._liveness.failure or left or not self._closed:
                self._broken = broken(failure)
                self._on_broken(self._broken)
            self._changed.notify_all()
            self._outgoing.put(None)  # Ends gRPC's thread.
        for number, (operation, future) in left:
            future.set_exception(lost(failure, self._broken, write=operation.write and self._handover.was_sent(number)))
        return False

    def _settle(self, answer: SessionResponse) -> None:
        with self._changed:
            started = self._in_flight.pop(answer.id, None)
            self._changed.notify()
        if started is None:
            return  # Already completed.
        operation, future = started
        try:
            future.set_result(result(operation, answer))
        except KvError as error:
            future.set_exception(error)


def request(number: int, operation: Operation[Any]) -> SessionRequest:
    """Returns the message that a session sends for an operation."""
    fields: dict[str, Any] = {operation.name: operation.request}
    return SessionRequest(id=number, **fields)


def result[T](operation: Operation[T], answer: SessionResponse) -> T:
    """Returns the result of an operation, or raises its failure."""
    if answer.WhichOneof("result") != "status":
        return operation.decode(getattr(answer, operation.name))
    error = from_status(answer.status, write=operation.write)
    if error.reason == operation.missing:
        return operation.decode(None)
    raise error


def broken(failure: grpc.RpcError | str, *, write: bool = False) -> KvError:
    """Returns the error for an operation that was still pending when the stream ended with `failure`."""
    return from_transport(failure, write=write) if isinstance(failure, str) else from_rpc(failure, write=write)


def lost(failure: grpc.RpcError | str, cause: KvError | None, *, write: bool) -> KvError:
    """Like `broken`, but repeats the session's error if the stream never connected, because that error has the remedy."""
    return copy.copy(cause) if cause is not None and cause.unsent else broken(failure, write=write)


def refusal(closed: bool, cause: KvError | None) -> Exception | None:
    """Returns the reason why no operation can be started, if there is one."""
    if closed:
        return RuntimeError("the session is closed")
    if cause is not None:
        return Unavailable(f"the session is broken, nothing was sent: {cause.message}", "UNAVAILABLE")
    return None

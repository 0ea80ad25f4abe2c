"""Pipelined operations for the blocking client: many in flight on one stream, each with its own future."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from types import TracebackType
from typing import Any, NoReturn, TypeVar

import grpc

from kvstore import _arguments as arguments
from kvstore import _leases as leases
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._endpoints import Headers
from kvstore._fork import FORKS
from kvstore._leases import LeaseInfo
from kvstore._liveness import PROBE_MAX_SECONDS, Liveness
from kvstore._operations import Consistency, Entry, Operation
from kvstore.errors import KvError, Unavailable, from_rpc, from_status, from_transport
from kvstore.v1.kv_pb2 import SessionRequest, SessionResponse
from kvstore.v1.kv_pb2_grpc import KvServiceStub

T = TypeVar("T")


def unchecked() -> NoReturn:
    """Replaces the cluster version check in a session that has no client."""
    raise RuntimeError("this operation needs a cluster version check; open the session with client.session()")


class Session:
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
        check_version: Callable[[], object] = unchecked,
        timeout: float = PROBE_MAX_SECONDS,
    ) -> None:
        self._window = window
        self._on_broken = on_broken
        self._on_ended = on_ended
        self._check_version = check_version
        self._outgoing: SimpleQueue[SessionRequest | None] = SimpleQueue()
        # Guards the following fields, and the order of the queue.
        self._changed = threading.Condition()
        self._in_flight: dict[int, tuple[Operation[Any], Future[Any]]] = {}
        self._started = 0
        self._closed = False
        self._broken: KvError | None = None
        FORKS.follow(self)
        with FORKS:
            FORKS.stays(self)
            self._call = stub.Session(self._requests(), metadata=headers)
        self._cancel: Callable[[], object] = self._call.cancel

        self._liveness = Liveness(timeout, headers, lambda: bool(self._in_flight) or self._closed, self._call.cancel)
        self._ended = threading.Event()
        threading.Thread(
            target=self._liveness.monitor, args=(stub, self._ended), name="kvstore-liveness", daemon=True
        ).start()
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
            self._half_close()
            self._cancel()
            self._reader.join()

    def _forked(self) -> object:
        """Marks the session as broken in a forked child, because the stream belongs to the parent."""
        self._changed = threading.Condition()
        self._cancel = lambda: None
        self._broken = Unavailable("the session belongs to the parent of this forked process", "UNAVAILABLE")
        return self._call

    def close(self) -> None:
        """Waits for all responses and closes the stream. Raises the stream's error, if any."""
        self._half_close()
        self._reader.join()
        if self._broken is not None:
            raise self._broken

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
    ) -> Future[int]:
        """Stores a JSON-serializable value, like `Client.put`. Returns a future of the key's new version."""
        return self._start(
            operations.put(
                key, value, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
            )
        )

    def put_text(
        self,
        key: str,
        text: str,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
    ) -> Future[int]:
        """Stores encoded JSON text, like `Client.put_text`. Returns a future of the key's new version."""
        return self._start(
            operations.put_text(
                key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
            )
        )

    def put_raw(
        self,
        key: str,
        raw: bytes,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        lease: int | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
    ) -> Future[int]:
        """Stores arbitrary bytes, like `Client.put_raw`. Returns a future of the key's new version."""
        return self._start(
            operations.put_raw(
                key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease, if_version=if_version, request_id=request_id
            )
        )

    def get(
        self, key: str, *, pointer: str | None = None, consistency: Consistency = "linearizable"
    ) -> Future[Entry | None]:
        """Reads one key, like `Client.get`. Returns a future of its entry, or of `None` if it does not exist."""
        return self._start(operations.get(key, consistency, pointer))

    def touch(
        self, key: str, ttl: Ttl | None, *, if_version: int | None = None, request_id: str | None = None
    ) -> Future[int]:
        """Sets a key's TTL, or removes it with `None`, like `Client.touch`."""
        return self._start(operations.touch(key, ttl, if_version, request_id))

    def merge_patch(
        self,
        key: str,
        patch: object,
        *,
        create: bool = False,
        if_version: int | None = None,
        request_id: str | None = None,
    ) -> Future[int]:
        """Atomically applies a JSON Merge Patch (RFC 7396), like `Client.merge_patch`."""
        text = arguments.json_text("patch", patch)
        return self._start(operations.patch(key, "merge", text, create, if_version, request_id))

    def merge_patch_text(
        self, key: str, text: str, *, create: bool = False, if_version: int | None = None, request_id: str | None = None
    ) -> Future[int]:
        """Applies an already encoded JSON Merge Patch (RFC 7396), like `Client.merge_patch_text`."""
        return self._start(operations.patch(key, "merge", text, create, if_version, request_id))

    def json_patch(
        self,
        key: str,
        patch: Sequence[Mapping[str, object]],
        *,
        create: bool = False,
        if_version: int | None = None,
        request_id: str | None = None,
    ) -> Future[int]:
        """Atomically applies a JSON Patch (RFC 6902), like `Client.json_patch`."""
        text = arguments.json_text("patch", patch)
        return self._start(operations.patch(key, "json_patch", text, create, if_version, request_id))

    def json_patch_text(
        self, key: str, text: str, *, create: bool = False, if_version: int | None = None, request_id: str | None = None
    ) -> Future[int]:
        """Applies an already encoded JSON Patch (RFC 6902), like `Client.json_patch_text`."""
        return self._start(operations.patch(key, "json_patch", text, create, if_version, request_id))

    def delete(self, key: str, *, if_version: int | None = None, request_id: str | None = None) -> Future[bool]:
        """Deletes one key, like `Client.delete`. Returns a future of whether it existed."""
        return self._start(operations.delete(key, if_version=if_version, request_id=request_id))

    def batch_put(
        self,
        values: Mapping[str, object],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
    ) -> Future[int]:
        """Stores multiple values, like `Client.batch_put`. Returns a future of the number stored."""
        return self._start(operations.batch_put(values, ttl=ttl, request_id=request_id, per_shard=per_shard))

    def batch_put_text(
        self,
        texts: Mapping[str, str],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
    ) -> Future[int]:
        """Stores multiple JSON texts, like `Client.batch_put_text`. Returns a future of the number stored."""
        return self._start(operations.batch_put_text(texts, ttl=ttl, request_id=request_id, per_shard=per_shard))

    def batch_get(self, keys: Iterable[str], *, consistency: Consistency = "linearizable") -> Future[list[Entry]]:
        """Reads multiple keys, like `Client.batch_get`. Returns a future of their entries in request order."""
        return self._start(operations.batch_get(keys, consistency))

    def grant_lease(self, ttl: Ttl, *, request_id: str | None = None) -> Future[int]:
        """Creates a lease that the caller must renew, like `Client.grant_lease`."""
        return self._start(leases.grant(ttl, request_id))

    def renew_leases(self, ids: Iterable[int]) -> Future[list[int]]:
        """Restarts the TTLs of leases, like `Client.renew_leases`."""
        return self._start(leases.renew(ids))

    def revoke_lease(self, id: int) -> Future[bool]:
        """Ends a lease and deletes its keys, like `Client.revoke_lease`."""
        return self._start(leases.revoke(id))

    def get_lease(self, id: int, *, keys: bool = False) -> Future[LeaseInfo | None]:
        """Describes a lease, like `Client.get_lease`."""
        return self._start(leases.get(id, keys))

    def _start(self, operation: Operation[T]) -> Future[T]:
        if operation.needs_v3:
            self._check_version()
        future: Future[T] = Future()
        # The operation cannot be cancelled once it is queued, so cancelling the future would only hide its result.
        future.set_running_or_notify_cancel()
        with self._changed:
            self._changed.wait_for(
                lambda: len(self._in_flight) < self._window or self._closed or self._broken is not None
            )
            if why := refusal(self._closed, self._broken):
                raise why
            self._started += 1
            self._in_flight[self._started] = (operation, future)
            self._outgoing.put(request(self._started, operation))
        return future

    def _half_close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
            self._outgoing.put(None)

    def _requests(self) -> Iterator[SessionRequest]:
        # gRPC runs this in a thread of its own.
        while (message := self._outgoing.get()) is not None:
            yield message

    def _read(self) -> None:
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
            left = list(self._in_flight.values())
            self._in_flight.clear()
            if isinstance(failure, grpc.RpcError) or self._liveness.failure or left or not self._closed:
                self._broken = broken(failure)
                self._on_broken(self._broken)
            self._changed.notify_all()
        self._outgoing.put(None)  # Ends gRPC's thread.
        for operation, future in left:
            future.set_exception(broken(failure, write=operation.write))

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


def result(operation: Operation[T], answer: SessionResponse) -> T:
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


def refusal(closed: bool, cause: KvError | None) -> Exception | None:
    """Returns the reason why no operation can be started, if there is one."""
    if closed:
        return RuntimeError("the session is closed")
    if cause is not None:
        return Unavailable(f"the session is broken, nothing was sent: {cause.message}", "UNAVAILABLE")
    return None

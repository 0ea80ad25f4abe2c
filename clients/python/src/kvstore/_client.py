"""The blocking client."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, TypeVar, cast

import grpc

from kvstore import _arguments as arguments
from kvstore import _operations as operations
from kvstore._arguments import Ttl
from kvstore._channels import THREAD_INTERCEPTORS, ThreadConnector, certificates
from kvstore._fork import FORKS
from kvstore._operations import Consistency, Entry, Operation, Stats, Walk
from kvstore._retry import Attempts
from kvstore._routing import ThreadRouter
from kvstore._security import security_of
from kvstore._session import Session
from kvstore._streams import Slot, StreamPool
from kvstore._transact import Runs, Transaction
from kvstore._txn import TxnResult, txn
from kvstore._watch import SILENCE_SECONDS, Change, Watching
from kvstore._watchdog import ThreadWatchdog
from kvstore.errors import DeadlineExceeded, KvError, from_rpc, from_transport, metadata_of
from kvstore.v1.kv_pb2 import Condition, ScanRequest
from kvstore.v1.kv_pb2 import Operation as TxnOperation
from kvstore.v1.kv_pb2_grpc import KvServiceStub

T = TypeVar("T")

#: A gRPC client interceptor.
Interceptor = grpc.UnaryUnaryClientInterceptor | grpc.UnaryStreamClientInterceptor | grpc.StreamStreamClientInterceptor


class Client:
    """A thread-safe kvstore client that connects on first use. Call `close`, or use it as a context manager.

    Every call has a deadline that covers its retries: the `timeout` of the call or the client, in seconds. Every
    write carries a `request_id`, so a retried write is applied only once. A failed call raises `KvError`, and an
    invalid argument raises `TypeError` or `ValueError`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: float = 5.0,
        route: bool = True,
        security: str | os.PathLike[str] | None = None,
        root_certificates: bytes | None = None,
        headers: Mapping[str, str | bytes] | None = None,
        interceptors: Sequence[Interceptor] | None = None,
    ) -> None:
        """Creates a client. It does not connect until the first call.

        endpoints: one or more of `host:port`, `http://host:port` or `https://host:port`. Defaults to
        KVSTORE_ENDPOINTS, or else http://127.0.0.1:9090 (https://127.0.0.1:9090 with a security directory).
        timeout: the time limit in seconds for each call, including its retries.
        route: whether to send calls directly to the replicas of their shard.
        security: the directory that contains `ca.crt` and the client's credential: either `token`, or `tls.crt` and
        `tls.key`. Defaults to KVSTORE_SECURITY_DIR, if set.
        root_certificates: the CA certificates, in PEM, that verify `https` endpoints. Defaults to those in
        `security`, or else the system's.
        headers: headers to send with every call, such as {"authorization": "Bearer ..."}.
        interceptors: client interceptors of `grpc`. They see every attempt of every call.
        """
        self._timeout = arguments.timeout(timeout)
        directory = security_of(security)
        connect = ThreadConnector(
            certificates(root_certificates), arguments.interceptors(interceptors, THREAD_INTERCEPTORS), directory
        )
        self._endpoints = ThreadRouter(
            endpoints,
            connect,
            KvServiceStub,
            route=arguments.flag("route", route),
            headers=arguments.headers(headers),
            security=directory,
        )
        self._streams = StreamPool(connect.for_streams, KvServiceStub)
        if root_certificates is not None and not self._endpoints.secure:
            raise ValueError("root_certificates is for https endpoints, and there is none")

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Closes all connections. Calls in flight fail, and watches end without an error."""
        for channel in self._endpoints.close() + self._streams.close():
            channel.close()

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: Ttl | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Stores any JSON-serializable value and returns the key's new version.

        ttl: seconds until the key expires, or a `timedelta`, rounded up to whole seconds. Without it, the key does not
        expire, and any previous TTL is removed.
        if_version: write only if the key has this version; 0 means only if the key does not exist. Otherwise raises
        `VersionMismatch`.
        request_id: an idempotency key. Retries with the same id are applied only once. Reusing the id of a different
        write raises `InvalidArgument` with reason INVALID_REQUEST_ID.
        timeout: the time limit in seconds for this call, including its retries.
        """
        operation = operations.put(key, value, ttl=ttl, if_version=if_version, request_id=request_id)
        return self._run(operation, timeout)

    def put_text(
        self,
        key: str,
        text: str,
        *,
        ttl: Ttl | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores already encoded JSON text byte for byte."""
        operation = operations.put_text(key, text, ttl=ttl, if_version=if_version, request_id=request_id)
        return self._run(operation, timeout)

    def put_raw(
        self,
        key: str,
        raw: bytes,
        *,
        ttl: Ttl | None = None,
        if_version: int | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Like `put`, but stores arbitrary bytes."""
        operation = operations.put_raw(key, raw, ttl=ttl, if_version=if_version, request_id=request_id)
        return self._run(operation, timeout)

    def get(self, key: str, *, consistency: Consistency = "linearizable", timeout: float | None = None) -> Entry | None:
        """Reads one key. Returns `None` if the key does not exist.

        consistency: "linearizable" sees every previously acknowledged write. "stale" reads from any replica and may
        be out of date. "lease" reads under the leader's lease, if the operator has enabled lease reads.
        """
        return self._run(operations.get(key, consistency), timeout)

    def delete(
        self, key: str, *, if_version: int | None = None, request_id: str | None = None, timeout: float | None = None
    ) -> bool:
        """Deletes one key and returns whether it existed. With `if_version`, the key must have that version."""
        return self._run(operations.delete(key, if_version=if_version, request_id=request_id), timeout)

    def delete_range(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        all: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Deletes the keys in a range that exist when the call starts, and returns how many it deleted.

        A key that is written at the start of the call may be deleted too.

        Without a bound, it requires `all=True`. It is not atomic: readers may
        see a partly deleted range. If the deadline expires partway, it raises `OutcomeUnknown`, and a retry deletes
        the rest. Keys deleted by a failed attempt are not counted.
        """
        return self._run(operations.delete_range(prefix, start, end, all), timeout)

    def batch_put(
        self,
        values: Mapping[str, object],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Stores multiple values atomically and returns the number stored.

        per_shard: make the batch atomic per shard only, which is faster for bulk loading.
        """
        return self._run(operations.batch_put(values, ttl=ttl, request_id=request_id, per_shard=per_shard), timeout)

    def batch_put_text(
        self,
        texts: Mapping[str, str],
        *,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        per_shard: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Like `batch_put`, but stores already encoded JSON texts."""
        return self._run(operations.batch_put_text(texts, ttl=ttl, request_id=request_id, per_shard=per_shard), timeout)

    def batch_get(
        self, keys: Iterable[str], *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> list[Entry]:
        """Reads multiple keys. Entries are in request order, and missing keys are omitted."""
        return self._run(operations.batch_get(keys, consistency), timeout)

    def txn(
        self,
        *,
        when: Iterable[Condition] = (),
        do: Iterable[TxnOperation] = (),
        otherwise: Iterable[TxnOperation] = (),
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> TxnResult:
        """Atomically runs `do` if all conditions in `when` hold, and `otherwise` if not.

        Build conditions and operations with this package's functions, such as `absent("lock")` and `put("lock", "me",
        ttl=30)`. The result is truthy if the conditions held.
        """
        return self._run(txn(when, do, otherwise, request_id), timeout)

    def transact(self, function: Callable[[Transaction], T], *, timeout: float | None = None) -> T:
        """Runs `function` in an optimistic transaction and returns its result. Its reads and writes are atomic.

        **The function may run several times**: it is rerun whenever another client has changed a key that it read, so
        it must have no other side effects. It sees its own writes. They are committed when it returns, and discarded
        if it raises.

        timeout: the time limit in seconds for all runs. If conflicts persist until then, raises `VersionMismatch`.
        """
        runs = Runs(self._timeout if timeout is None else timeout)
        while True:
            transaction = Transaction(lambda key: self.get(key, timeout=runs.time_left()))
            try:
                result = function(transaction)
            except Exception:
                # The exception may result from inconsistent reads, so raise it only if the reads validate.
                if transaction.failure or self._counts(transaction.ended(well=False), runs):
                    raise
            else:
                if self._counts(transaction.ended(well=True), runs):
                    return result
            time.sleep(runs.wait())

    def _counts(self, ended: Operation[TxnResult] | None, runs: Runs) -> bool:
        return ended is None or self._run(ended, runs.time_left()).succeeded

    def range(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        page_size: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry, None, None]:
        """Iterates in order over the keys with `prefix` from `start` up to, but excluding, `end`. Fetches pages on
        demand.

        limit: the maximum total number of entries.
        reverse: return keys in descending order.
        keys_only: omit the values.
        page_size: the number of entries per page. Defaults to the server's page size.
        consistency: with "snapshot", all pages are read at one point in time.
        timeout: the time limit in seconds for each page.
        """
        walk = Walk(prefix, start, end, limit, reverse, keys_only, consistency, page_size)
        return self._range(walk, self._timeout if timeout is None else arguments.timeout(timeout))

    def _range(self, walk: Walk, timeout: float) -> Generator[Entry, None, None]:
        while not walk.finished:
            for entry in self._run(walk.page(), timeout):
                self._endpoints.check()
                yield entry

    def scan(
        self,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> Generator[Entry, None, None]:
        """Like `range`, but uses one stream. Leaving the loop closes the stream, and a broken stream is resumed.

        consistency: with "snapshot", it reads pages instead, because a paged snapshot survives a broken connection.
        timeout: the time limit in seconds for the whole scan. Without it, the client's timeout applies to each entry.
        """
        walk = Walk(prefix, start, end, limit, reverse, keys_only, consistency)
        if consistency == "snapshot":
            return self._range(walk, self._timeout if timeout is None else arguments.timeout(timeout))
        return self._scan(walk, None if timeout is None else arguments.timeout(timeout))

    def _scan(self, walk: Walk, timeout: float | None) -> Generator[Entry, None, None]:
        wait = self._timeout if timeout is None else timeout
        attempts = Attempts(wait, endpoints=len(self._endpoints), renewed=timeout is None)
        while True:
            with FORKS:
                forks = FORKS.count
                number, slot = self._stream_slot()
                operation = walk.stream()
                whole = None if timeout is None else attempts.time_left()
                request = cast(ScanRequest, operation.request)
                call = slot.stub.Scan(request, timeout=whole, metadata=self._endpoints.headers)
                answers = iter(call)
                # Interceptors such as OpenTelemetry's may return a plain generator, which only the reading thread can
                # close.
                cancel = getattr(call, "cancel", None)
                if cancel is not None:
                    FORKS.ends(call)
            with ThreadWatchdog(wait, cancel or time.monotonic, first=attempts.time_left()) as watchdog:
                try:
                    while True:
                        with FORKS:
                            if FORKS.count != forks:
                                break
                            answer = next(answers, None)
                        if answer is None:
                            return
                        watchdog.resting()
                        entry = operation.decode(answer)
                        if entry is not None:
                            yield entry
                            attempts.step()
                        if walk.finished:
                            return
                        watchdog.waiting(attempts.time_left())
                except grpc.RpcError as failure:
                    error = watchdog.error() if watchdog.barked else from_rpc(failure, write=False)
                finally:
                    (cancel or cast(Any, call).close)()
                    slot.release()
            if FORKS.count != forks and not watchdog.barked:
                continue  # A fork has ended the stream.
            self._endpoints.failed(number, error)
            if self._endpoints.closed:
                raise error
            time.sleep(attempts.wait_after(error, number))

    def watch(
        self,
        *,
        keys: Iterable[str] = (),
        prefix: str | Iterable[str] | None = None,
        start: str | None = None,
        end: str | None = None,
        token: str | None = None,
        state: bool = False,
        keys_only: bool = False,
        progress: bool = False,
    ) -> Generator[Change, None, None]:
        """Streams changes to keys indefinitely: puts, deletes and expirations.

        Watches the union of `keys`, `prefix` and the range from `start` up to, but excluding, `end`, or all keys if
        none of them is given. A broken stream is resumed, on another endpoint if necessary. Leaving the loop closes
        the stream.

        prefix: one key prefix, or several.
        token: resume after a `Change` from an earlier watch of the same keys.
        state: first send the current state of the keys as puts. Cannot be combined with a token.
        keys_only: omit the values.
        progress: also yield a "progress" change when the initial state is complete and for each new token.
        """
        self._endpoints.check()
        return self._watch(Watching(keys, prefix, start, end, token, state, keys_only, progress))

    def _watch(self, watching: Watching) -> Generator[Change, None, None]:
        watching.begins(len(self._endpoints))
        while True:
            with FORKS:
                forks = FORKS.count
                try:
                    number, slot = self._stream_slot()
                    call = slot.stub.Watch(watching.request(), metadata=self._endpoints.headers)
                except (RuntimeError, ValueError):
                    if self._endpoints.closed:
                        return
                    raise
                answers = iter(call)
                # As in a scan, interceptors may return a plain generator.
                cancel = getattr(call, "cancel", None)
                if cancel is not None:
                    FORKS.ends(call)
            with ThreadWatchdog(SILENCE_SECONDS, cancel or time.monotonic, first=watching.silence) as watchdog:
                try:
                    while True:
                        with FORKS:
                            if FORKS.count != forks:
                                break
                            answer = next(answers, None)
                        if answer is None:
                            error: KvError = from_transport("the node has ended the watch", write=False)
                            break
                        watchdog.resting()
                        yield from watching.received(answer)
                        watchdog.waiting(watching.silence)
                except grpc.RpcError as failure:
                    error = watching.timed_out() if watchdog.barked else from_rpc(failure, write=False)
                finally:
                    (cancel or cast(Any, call).close)()
                    slot.release()
            if FORKS.count != forks and not watchdog.barked:
                continue  # A fork has ended the stream.
            self._endpoints.failed(number, error)
            if self._endpoints.closed:
                return
            time.sleep(watching.wait_after(error, number))

    def stats(self, *, timeout: float | None = None) -> Stats:
        """Returns the statistics of the responding node."""
        return self._run(operations.stats(), timeout)

    def session(self, *, window: int = 512) -> Session:
        """Opens a stream for pipelined operations, at most `window` of them in flight."""
        checked = arguments.window(window)
        number, slot = self._stream_slot()
        return Session(
            slot.stub,
            checked,
            lambda error: self._endpoints.failed(number, error),
            self._endpoints.headers,
            slot.release,
        )

    def _stream_slot(self) -> tuple[int, Slot[KvServiceStub]]:
        """Reserves a stream at the preferred endpoint. Returns the endpoint's index and the slot."""
        number, address = self._endpoints.current_address()
        return number, self._streams.acquire(address)

    def _run(self, operation: Operation[T], timeout: float | None) -> T:
        with self._endpoints.spreading(operation) as spread:
            return self._retry(operation, timeout, spread)

    def _retry(self, operation: Operation[T], timeout: float | None, spread: bool) -> T:
        attempts = Attempts(self._timeout if timeout is None else timeout, endpoints=len(self._endpoints))
        key = operation.key
        while True:
            with FORKS:
                asked, stub, follower = self._endpoints.target(key, spread)
                # After a follower, retry at the leader, and after the leader at the endpoints.
                key, spread = key if follower else None, False
                # Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
                limit = attempts.time_left() / (2 if follower else 1)
                try:
                    method = getattr(stub, operation.method).with_call
                    sent = {"timeout": limit, "metadata": self._endpoints.metadata()}
                    answer, call = method(operation.request, **sent)
                    self._endpoints.heard(call.initial_metadata())
                    return operation.decode(answer)
                except grpc.RpcError as failure:
                    self._endpoints.heard(*metadata_of(failure))
                    error = from_rpc(failure, write=operation.write)
                except ValueError as failure:
                    if self._endpoints.closed:
                        # The client was closed just now, before anything was sent.
                        raise RuntimeError("the client is closed") from failure
                    raise
            if error.reason == "KEY_NOT_FOUND":
                return operation.decode(None)
            self._endpoints.failed(asked, error)
            if self._endpoints.closed:
                raise error
            if not (follower and isinstance(error, DeadlineExceeded)):
                time.sleep(attempts.wait_after(error, asked))

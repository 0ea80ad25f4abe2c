"""Optimistic read-write transactions, which `transact` passes to the caller's function.

Each run of the function records the version of every key it reads and buffers its writes. One Txn call then validates
the versions and commits the writes. On a conflict, nothing is written and the function runs again.
"""

import asyncio
import inspect
import random
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from kvstore import _arguments as arguments
from kvstore import _deferred as deferred
from kvstore import _txn as txn
from kvstore._arguments import Ttl
from kvstore._clock import monotonic
from kvstore._entry import Entry, inherit_types, text_to_put
from kvstore._jobs import Job
from kvstore._operations import Operation
from kvstore._txn import TxnResult
from kvstore.errors import DeadlineExceeded, KeyNotFound, KvError, VersionMismatch, lock_lost
from kvstore.v1 import kv_pb2

#: Upper bounds of the random wait before the function runs again. The first doubles up to the second.
WAIT_FIRST_SECONDS, WAIT_MAX_SECONDS = 0.005, 0.5
#: The event loop iterations before a commit in which tasks that the function has just created can start, so that
#: their use of the transaction is detected. Each level of `gather` or `wait_for` needs one more.
DETECTION_TURNS = 4
#: How many contended keys an error names.
NAMED_KEYS = 5

_REMEDY = "wait for every task or thread that uses the transaction before its function returns"


class Writes:
    """The part shared by the blocking and asyncio transactions: everything except I/O."""

    def __init__(self, guard: kv_pb2.Condition | None) -> None:
        #: The condition of the lock under which the transaction runs.
        self._guard = guard
        self._found: dict[str, Entry | None] = {}
        #: The last put or delete of each key.
        self._writes: dict[str, kv_pb2.Operation] = {}
        #: The sum of the adds to each key, by pointer. A key is never in both `_writes` and `_adds`.
        self._adds: dict[str, dict[str | None, kv_pb2.Operation]] = {}
        #: The enqueues and finishes, in their order.
        self._jobs: list[kv_pb2.Operation] = []
        #: The entry that a `put` of each key updates: the last that `get` returned, unless the key was replaced since.
        self._bases: dict[str, Entry] = {}
        #: The last read that failed. The function may have caught the error and treated the key as missing.
        self.failure: KvError | None = None

        #: Orders calls from other threads with the end of the function.
        self._lock = threading.Lock()
        self._finished = False
        self._used_late = False
        #: For each read in flight, a function that returns whether any code waits for the read.
        self._pending: list[Callable[[], bool]] = []

    def put(
        self, key: str, value: object, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
    ) -> None:
        """Stores a value as JSON on commit. If the key was read and decoded, keeps what that type does not know."""
        text = text_to_put(value, self._bases.get(arguments.text("key", key))).decode()
        self._put(txn.put_text(key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease), is_update=True)

    def put_text(
        self, key: str, text: str, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
    ) -> None:
        """Stores already encoded JSON text, byte for byte, on commit."""
        self._put(txn.put_text(key, text, ttl=ttl, keep_ttl=keep_ttl, lease=lease))

    def put_raw(
        self, key: str, raw: bytes, *, ttl: Ttl | None = None, keep_ttl: bool = False, lease: int | None = None
    ) -> None:
        """Stores arbitrary bytes on commit."""
        self._put(txn.put_raw(key, raw, ttl=ttl, keep_ttl=keep_ttl, lease=lease))

    def _put(self, operation: kv_pb2.Operation, *, is_update: bool = False) -> None:
        put = operation.put
        with self._lock:
            self._check_open(put.key)

            earlier = self._writes.get(put.key)
            if earlier is not None and put.keep_ttl and not (put.HasField("ttl") or put.HasField("lease")):
                if not earlier.HasField("put"):
                    message = f"cannot keep the TTL of {put.key!r}, because the transaction has deleted the key"
                    raise KeyNotFound(message, "NOT_FOUND", "KEY_NOT_FOUND")

                # Only the last write of a key is sent, so it must carry the lifetime that the earlier write set.
                put.keep_ttl = earlier.put.keep_ttl
                if earlier.put.HasField("ttl"):
                    put.ttl = earlier.put.ttl
                if earlier.put.HasField("lease"):
                    put.lease = earlier.put.lease
            self._replace(put.key, operation, is_update=is_update)

    def add(self, key: str, by: int = 1, *, pointer: str | None = None, ttl: Ttl | None = None) -> None:
        """Adds to an integer on commit, like `kvstore.add`. It reads nothing, so adds to a busy key do not conflict.

        Only the server knows the sum, so `get` rejects the key afterwards. A later put or delete replaces the adds.
        """
        operation = txn.add(key, by, pointer=pointer, ttl=ttl)
        with self._lock:
            self._check_open(key)
            if key in self._writes:
                raise ValueError(f"cannot add to key {key!r} after its put or delete; put the final value instead")

            adds = self._adds.setdefault(key, {})
            if (earlier := adds.get(pointer)) is not None:
                earlier.add.by = arguments.number("the sum of by", earlier.add.by + by, -(2**63), 2**63 - 1)
            elif adds and (pointer is None or None in adds):
                raise ValueError(
                    f"cannot add to key {key!r} both with and without a pointer; it is a number or a document"
                )
            else:
                adds[pointer] = operation

    def delete(self, key: str) -> None:
        """Deletes a key on commit."""
        with self._lock:
            self._check_open(key)
            self._replace(key, txn.delete(key), is_update=False)

    def enqueue(
        self,
        queue: str,
        value: object,
        *,
        delay: Ttl | None = None,
        max_deliveries: int | None = None,
        backoff: Ttl | None = None,
    ) -> None:
        """Adds a job to a queue on commit, like `Client.enqueue`. The job has no id before the commit."""
        text = arguments.json_text("value", value)
        self.enqueue_text(queue, text, delay=delay, max_deliveries=max_deliveries, backoff=backoff)

    def enqueue_text(
        self,
        queue: str,
        text: str,
        *,
        delay: Ttl | None = None,
        max_deliveries: int | None = None,
        backoff: Ttl | None = None,
    ) -> None:
        """Like `enqueue`, but takes already encoded JSON text."""
        operation = txn.enqueue_text(queue, text, delay=delay, max_deliveries=max_deliveries, backoff=backoff)
        with self._lock:
            self._check_open(queue, "queue")
            self._jobs.append(operation)

    def finish(self, claim: Job | str) -> None:
        """Removes a claimed job on commit. If the claim has ended, `transact` writes nothing and raises `ClaimLost`."""
        operation = txn.finish(claim)
        with self._lock:
            self._check_open(operation.finish.claim, "claim")
            if operation not in self._jobs:
                self._jobs.append(operation)

    def _replace(self, key: str, operation: kv_pb2.Operation, *, is_update: bool) -> None:
        self._writes[key] = operation
        self._adds.pop(key, None)
        if not is_update:
            self._bases.pop(key, None)

    def _check_open(self, name: str, kind: str = "key") -> None:
        if self._finished:
            self._used_late = True
            raise RuntimeError(f"cannot use {kind} {name!r} because the transaction has ended; {_REMEDY}")

    @contextmanager
    def _reading(self, key: str, is_awaited: Callable[[], bool]) -> Iterator[None]:
        """Encloses a read, to record that it is pending and whether it fails."""
        with self._lock:
            if is_awaited():
                self._check_open(key)
            self._pending.append(is_awaited)

        try:
            yield
        except KvError as error:
            if not self._finished or is_awaited():
                self.failure = error
            raise
        else:
            if is_awaited():
                self._check_open(key)
        finally:
            with self._lock:
                self._pending.remove(is_awaited)

    def _close(self) -> None:
        with self._lock:
            self._finished = True

    def _check_result(self, result: object) -> None:
        """Rejects a result that still has the function's work to do. Other generators and coroutines are valid."""
        unused = not (self._found or self._writes or self._adds or self._jobs)
        if deferred.refers_to(result, self) or (unused and inspect.isawaitable(result)):
            raise deferred.rejection("the transaction function", result)

    def _knows(self, key: str) -> bool:
        if key in self._adds:
            raise ValueError(
                f"cannot get key {key!r} after an add, because only the server knows the sum; get it first"
            )
        return key in self._writes or key in self._found

    def _note(self, key: str, found: Entry | None) -> None:
        # Two reads of one key may run concurrently. The function sees the first result, whose version is validated.
        with self._lock:
            self._found.setdefault(key, found)

    def _known(self, key: str) -> Entry | None:
        """Returns the entry that the function sees, and makes it the base of the key's next update."""
        with self._lock:
            found = self._current(key)
            if found is None:
                return None
            if (earlier := self._bases.get(key)) is not None:
                if earlier == found:
                    return earlier
                inherit_types(found, earlier)
            self._bases[key] = found
            return found

    def _current(self, key: str) -> Entry | None:
        written = self._writes.get(key)
        if written is None:
            return self._found[key]
        if written.HasField("delete"):
            return None
        put = written.put
        is_text = put.HasField("value")
        return Entry(
            key=key,
            version=0,
            ttl=put.ttl if put.HasField("ttl") else None,
            text=put.value if is_text else None,
            raw=None if is_text else put.raw,
            lease=put.lease or None,
        )

    def ended(self, *, well: bool, comment: str | None = None) -> Operation[TxnResult] | None:
        """Returns the Txn operation that validates the run's reads.

        If the function succeeded (`well`), the operation also commits the writes. Returns `None` if there is nothing
        to validate or write.
        """
        if self.failure is not None:
            raise self.failure

        with self._lock:
            if well and (self._used_late or any(is_awaited() for is_awaited in self._pending)):
                raise RuntimeError(f"the transaction still had pending calls, so nothing was written; {_REMEDY}")
            when = [txn.has_version(key, 0 if found is None else found.version) for key, found in self._found.items()]

        if self._guard is not None:
            when.append(self._guard)
        adds = [operation for by_pointer in self._adds.values() for operation in by_pointer.values()]
        do = [*self._writes.values(), *adds, *self._jobs] if well else []
        if do:
            return txn.txn(when, do).with_comment(comment)
        # A single read is consistent without validation.
        return txn.txn(when, do) if len(when) > 1 or self._guard is not None else None


class Transaction(Writes):
    """An optimistic read-write transaction, created by `Client.transact`."""

    def __init__(self, read: Callable[[str], Entry | None], guard: kv_pb2.Condition | None) -> None:
        super().__init__(guard)
        self._read = read

    def get(self, key: str) -> Entry | None:
        """Reads one key, or returns `None` if it does not exist. A value written by this transaction has version 0."""
        with self._reading(key, lambda: True):
            if not self._knows(key):
                self._note(key, self._read(key))
            return self._known(key)

    def _run[T](self, function: Callable[[Transaction], T]) -> T:
        try:
            result = function(self)
        finally:
            self._close()

        self._check_result(result)
        return result


class AsyncTransaction(Writes):
    """The asyncio version of `Transaction`, created by `AsyncClient.transact`."""

    def __init__(self, read: Callable[[str], Awaitable[Entry | None]], guard: kv_pb2.Condition | None) -> None:
        super().__init__(guard)
        self._read = read

    async def get(self, key: str) -> Entry | None:
        """Reads one key, or returns `None` if it does not exist. A value written by this transaction has version 0."""
        task = asyncio.current_task()
        with self._reading(key, lambda: not _is_prefetch(task)):
            if not self._knows(key):
                self._note(key, await self._read(key))
            return self._known(key)

    async def _run[T](self, function: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        try:
            body: Any = function(self)
            if not inspect.isawaitable(body):
                raise TypeError("the transaction function of an AsyncClient must be an async function, without yield")
            result: T = await body
        finally:
            self._close()

        self._check_result(result)
        for _ in range(DETECTION_TURNS):
            await asyncio.sleep(0)
        return result


def _is_prefetch(task: asyncio.Task[Any] | None) -> bool:
    """True if the task consists of one `get`, and nothing waits for it, so that no write can follow from it."""
    if task is None or getattr(task.get_coro(), "cr_code", None) is not AsyncTransaction.get.__code__:
        return False

    # asyncio has no public list of a task's waiters. Without this attribute, every read counts as awaited.
    return not getattr(task, "_callbacks", True)


class Runs:
    """Tracks the runs of one function under one deadline. It does no I/O and does not sleep."""

    def __init__(
        self, timeout: float, *, clock: Callable[[], float] = monotonic, jitter: Callable[[], float] = random.random
    ) -> None:
        self._clock = clock
        self._jitter = jitter
        self._deadline = clock() + arguments.timeout(timeout)
        self._window = WAIT_FIRST_SECONDS
        self._conflicts: Counter[str] = Counter()

    def passed(self, operation: Operation[TxnResult], result: TxnResult, guard: kv_pb2.Condition | None) -> bool:
        """Returns whether a run's conditions held, and counts its conflicts. Raises if `guard`, the last one, failed."""
        request: Any = operation.request
        if guard is not None and len(request.conditions) - 1 in result.failed_conditions:
            raise lock_lost(guard.key, "the transaction wrote nothing")
        self._conflicts.update(request.conditions[index].key for index in result.failed_conditions)
        return result.succeeded

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Encloses a read, whose timeout is due to contention if earlier runs have used up the time."""
        try:
            yield
        except DeadlineExceeded as error:
            if self._conflicts:
                raise self._contention() from error
            raise

    def time_left(self) -> float:
        """Returns the seconds left for the next call. Raises if the deadline has passed."""
        left = self._deadline - self._clock()
        if left <= 0 and self._conflicts:
            raise self._contention()
        if left <= 0:
            raise DeadlineExceeded("the transaction timed out; nothing was written", "DEADLINE_EXCEEDED")
        return left

    def wait(self) -> float:
        """Returns the seconds to wait before the next run. Raises if the deadline comes first."""
        wait = self._jitter() * self._window
        self._window = min(2 * self._window, WAIT_MAX_SECONDS)
        if wait >= self._deadline - self._clock():
            raise self._contention()
        return wait

    def _contention(self) -> VersionMismatch:
        keys = [key for key, _ in self._conflicts.most_common(NAMED_KEYS)]
        message = (
            f"the transaction kept conflicting with other writers of {', '.join(map(repr, keys)) or 'its keys'} until its"
            " deadline; nothing was written; use add for a counter, or a longer timeout"
        )
        return VersionMismatch(message, "ABORTED", "VERSION_MISMATCH", {"key": keys[0]} if keys else None)

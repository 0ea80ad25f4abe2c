"""The state of a watch across reconnects.

This module does no I/O and does not sleep. A stream ends when its node stops or its connection breaks. The next
stream resumes after the last token, so changes since that token are sent again and must be deduplicated.
"""

import math
import random
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from dataclasses import dataclass
from typing import Any, Literal

from kvstore import _arguments as arguments
from kvstore import _retry as retry
from kvstore._clock import monotonic
from kvstore._entry import Entry, entry
from kvstore.errors import DeadlineExceeded, KvError, from_transport
from kvstore.v1 import kv_pb2

#: A stream that sends nothing for this long is considered broken. Nodes send a heartbeat every 4 seconds.
SILENCE_SECONDS = 10.0
#: The limit doubles after each timeout, up to this maximum.
SILENCE_MAX_SECONDS = 90.0
#: More than the retries of a call take.
BEGIN_SECONDS = 1_000.0
#: The number of doublings after which the backoff stops growing.
DOUBLINGS_MAX = 10

#: "put", "deleted" and "expired" are about one key. "reset" means discard all cached keys; the state
#: follows. "progress", if requested, means that all earlier changes have been delivered.
#: "unmatched" is a put whose value fails the watch's filter, so a cache must drop the key.
ChangeKind = Literal["put", "deleted", "expired", "unmatched", "reset", "progress"]

KINDS: dict[int, ChangeKind] = {
    kv_pb2.EVENT_KIND_PUT: "put",
    kv_pb2.EVENT_KIND_DELETED: "deleted",
    kv_pb2.EVENT_KIND_EXPIRED: "expired",
    kv_pb2.EVENT_KIND_UNMATCHED: "unmatched",
}


@dataclass(frozen=True, slots=True)
class Change:
    """An event from a watch."""

    #: The kind of change.
    kind: ChangeKind
    #: Resumes a watch of the same keys. The resumed watch may repeat a few changes, but misses none.
    #: Empty until the state is complete.
    token: str
    #: The key. Empty for "reset" and "progress".
    key: str = ""
    #: The version of the write or delete, or of the value that has expired.
    version: int = 0
    #: The new entry for a put, and `None` otherwise.
    entry: Entry | None = None

    def apply_to(self, mirror: MutableMapping[str, Entry]) -> None:
        """Applies the change to `mirror`, a local copy of the watched keys."""
        if self.kind == "reset":
            mirror.clear()
        elif self.entry is not None:
            mirror[self.key] = self.entry
        else:
            mirror.pop(self.key, None)


class Watching:
    """One watch. It builds requests, deduplicates changes and decides when to reconnect."""

    def __init__(
        self,
        keys: Iterable[str],
        prefix: str | Iterable[str] | None,
        start: str | None,
        end: str | None,
        token: str | None,
        state: bool,
        keys_only: bool,
        progress: bool,
        jitter: Callable[[], float] = random.random,
        *,
        filter: Iterable[kv_pb2.FieldTest] = (),
        fields: Iterable[str] = (),
        deadline: float = math.inf,
        timeout: float | None = None,
        queued: bool = False,
    ) -> None:
        prefixes = [] if prefix is None else [prefix] if isinstance(prefix, str) else prefix
        self._filter: dict[str, Any] = {
            "keys": arguments.texts("keys", keys),
            "prefixes": arguments.texts("prefix", prefixes),
            "start_key": arguments.optional_text("start", start),
            "end_key": arguments.optional_text("end", end),
            "keys_only": arguments.flag("keys_only", keys_only),
            "filter": arguments.instances("filter", filter, kv_pb2.FieldTest),
            "fields": arguments.texts("fields", fields),
            "queued": queued,
        }
        self._deadline = deadline
        #: The timeout of the call that needs the watch, if it overrides the client's.
        self.timeout = timeout
        #: The index of the current stream's endpoint.
        self.endpoint: int | None = None
        #: True if a blocking watch must fail when an interceptor hides the stream's `cancel` method.
        self.needs_cancel = False
        self._stall = retry.StallLimit(math.inf, 1)
        self._token = arguments.optional_text("token", token) or ""
        #: True until the state is complete.
        self._state = arguments.flag("state", state)
        self._progress = arguments.flag("progress", progress)
        #: True if part of the state has been delivered.
        self._partial = False
        #: The newest change of each key since the last token: its version, and if the key has expired.
        self._told: dict[str, tuple[int, bool]] = {}
        #: The initial attempts. `None` once the watch is established.
        self._begin: retry.Attempts | None = None
        self._jitter = jitter
        self._retries = 0
        #: True until a stream has sent something.
        self._fresh = True
        #: True once the current stream has sent any message, including a heartbeat.
        self._responded = False
        #: The current silence limit. It doubles after each timeout until a token arrives, so that a large message can
        #: still pass a slow link.
        self.silence = SILENCE_SECONDS
        self.stopped = False
        self._cancel: Callable[[], object] = lambda: None

    def stop(self) -> None:
        """Ends a blocking watch from another thread."""
        self.stopped = True
        self._cancel()

    def opened(self, cancel: Callable[[], object]) -> None:
        """Registers the function with which `stop` cancels the current stream."""
        self._cancel = cancel
        if self.stopped:
            cancel()

    def begins(self, endpoints: int, client_timeout: float = math.inf) -> None:
        """Limits the watch to the retries of a normal call until one of its `endpoints` responds."""
        # Limit the retry count rather than the time, because a node may be slow to read the initial state.
        self._begin = retry.Attempts(BEGIN_SECONDS, endpoints=endpoints)
        self._stall = retry.StallLimit(self.timeout or client_timeout, endpoints)

    def limit(self) -> float:
        """Returns the seconds to wait for the next message. A healthy node sends its first message immediately."""
        return self.silence if self._responded else min(self.silence, self._stall.seconds)

    def time_left(self) -> float | None:
        """Returns the seconds until the deadline, which only lock waiters have. Raises if it has passed."""
        left = self._deadline - monotonic()
        if left <= 0:
            raise DeadlineExceeded("the watch timed out", "DEADLINE_EXCEEDED")
        return None if left == math.inf else left

    def request(self) -> kv_pb2.WatchRequest:
        """Returns the request of the next stream."""
        self._fresh, self._responded = True, False
        return kv_pb2.WatchRequest(**self._filter, token=self._token, state=self._state, heartbeats=True)

    def received(self, message: kv_pb2.WatchResponse) -> Iterator[Change]:
        """Returns the changes in `message` that have not been delivered yet."""
        self._responded = True
        if not (message.token or message.events or message.reset):
            return  # A heartbeat.
        if message.token:
            self.silence = SILENCE_SECONDS
        fresh, self._fresh = self._fresh, False
        self._begin = None
        if not fresh:
            # Only a second message resets the backoff, because even a stream that keeps breaking sends its first.
            self._retries = 0
        if message.reset or (fresh and self._partial):
            # Drop the old token: another node might still accept it and would then not send the state.
            self._token, self._state = "", True
            self._told.clear()
            yield Change("reset", "")
        self._partial = self._state
        for left, event in enumerate(message.events, 1 - len(message.events)):
            item, kind = event.item, KINDS[event.kind]
            place = (item.version, kind == "expired")
            if place > self._told.get(item.key, (-1, False)):
                self._told[item.key] = place
                token = self._token if left else message.token or self._token
                yield Change(kind, token, item.key, item.version, entry(item) if kind == "put" else None)
        if message.token:
            self._token, self._state, self._partial = message.token, False, False
            self._told.clear()
            self._stall.reset()
            if self._progress:
                yield Change("progress", self._token)

    def timed_out(self) -> KvError:
        """Records that the stream was silent for too long, and returns a retryable error."""
        error = from_transport(f"the node has sent nothing for {self.limit():g} seconds", write=False)
        self._stall.exceeded()
        self.silence = min(2 * self.silence, SILENCE_MAX_SECONDS)
        return error

    def wait_after(self, error: KvError, asked: int) -> float:
        """Returns the seconds to wait before reconnecting, after the node `asked` returned `error`.

        Raises `error` if reconnecting cannot help. A watch starts with the limited retries of a normal call, so that
        a wrong endpoint is noticed. Once established, it retries indefinitely.
        """
        if self._begin is not None:
            return self._begin.wait_after(error, asked)
        # A timeout before the watch's own deadline came from a proxy.
        if not retry.may_be_retried(error) and not isinstance(error, DeadlineExceeded):
            raise error
        window = min(retry.WAIT_MAX_SECONDS, retry.WAIT_FIRST_SECONDS * (1 << self._retries))
        self._retries = min(self._retries + 1, DOUBLINGS_MAX)
        return max(self._jitter() * window, error.retry_after)

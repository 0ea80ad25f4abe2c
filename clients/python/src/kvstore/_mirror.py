"""The entries of a prefix cache. This module does no I/O."""

import inspect
import threading
from collections.abc import Callable, Iterable
from dataclasses import replace

from kvstore import _arguments as arguments
from kvstore._clock import monotonic
from kvstore._entry import Entry, decode_entry
from kvstore._locking import LOGGER
from kvstore._watch import Change, Watching
from kvstore.errors import DeadlineExceeded, DecodeError, KvError
from kvstore.v1.kv_pb2 import FieldTest

MAX_KEYS = 100_000
MAX_BYTES = 64 << 20

#: A key, its previous entry and its current entry.
Update = tuple[str, Entry | None, Entry | None]
OnChange = Callable[[str, Entry | None, Entry | None], object]
OnInvalid = Callable[[DecodeError], object]


class CacheOptions:
    """The validated arguments of `cache`."""

    def __init__(
        self,
        prefix: str,
        filter: Iterable[FieldTest],
        max_keys: int,
        max_bytes: int,
        timeout: float,
        on_change: OnChange | None = None,
        kind: object = None,
        validate: object = None,
        on_invalid: OnInvalid | None = None,
    ) -> None:
        self.prefix = arguments.text("prefix", prefix)
        self.filter = arguments.instances("filter", filter, FieldTest)
        self.max_keys = arguments.number("max_keys", max_keys, 1, arguments.U64_MAX)
        self.max_bytes = arguments.number("max_bytes", max_bytes, 1, arguments.U64_MAX)
        self.timeout = timeout

        self.on_change = on_change
        if not (on_change is None or callable(on_change)):
            raise arguments.wrong_type("on_change", "a function", on_change)
        if inspect.isgeneratorfunction(on_change) or inspect.isasyncgenfunction(on_change):
            raise TypeError("on_change is a generator function, whose body would never run; remove its yield")

        if kind is not None and validate is not None:
            raise ValueError("kind and validate are both set; pass the type as validate only if it must be strict")
        self._is_strict = validate is not None
        self._kind = validate if self._is_strict else kind
        self._on_invalid = on_invalid
        if on_invalid is None:
            return
        if self._kind is None:
            raise ValueError("on_invalid would never be called; also pass the type of the values")
        is_deferred = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
        if not callable(on_invalid) or any(test(on_invalid) for test in is_deferred):
            raise arguments.wrong_type("on_invalid", "a plain function", on_invalid)

    def accepts(self, entry: Entry) -> bool:
        """Returns whether the entry fits the type, and reports it otherwise."""
        if self._kind is None:
            return True

        try:
            decode_entry(entry, self._kind, self._is_strict)
        except DecodeError as invalid:
            self._report(invalid)
            return False
        return True

    def _report(self, invalid: DecodeError) -> None:
        if self._on_invalid is None:
            LOGGER.warning("the cache of %r ignores a value: %s", self.prefix, invalid)
            return

        try:
            self._on_invalid(invalid)
        except Exception as error:
            raise RuntimeError(f"on_invalid failed for key {invalid.key!r} with {error!r}; open a new cache") from error

    def timed_out(self) -> DeadlineExceeded:
        """Returns the error for an initial state that was not complete in time."""
        message = f"the cache of {self.prefix!r} did not load within {self.timeout:g} s; a large prefix needs a longer timeout"
        return DeadlineExceeded(message, "DEADLINE_EXCEEDED")


class Mirror:
    """Applies the changes of one watch.

    Only one thread calls `apply`. Readers hold `lock`, so that they see no part of a transaction.
    """

    def __init__(self, options: CacheOptions, reported: dict[str, Entry] | None = None) -> None:
        self._options = options
        self.watching = Watching(
            (),
            options.prefix or None,
            None,
            None,
            None,
            state=True,
            keys_only=False,
            progress=True,
            filter=options.filter,
            timeout=options.timeout,
        )
        self._visible: dict[str, Entry] = {}
        #: Receives the changes. It is the same dict as `_visible`, except while a state is loading.
        self._latest: dict[str, Entry] = {}
        self._latest_bytes = 0
        #: The changes since the last progress event, unless a state is loading.
        self._pending: list[Change] = []
        #: Reentrant, because a signal handler may read the cache.
        self.lock = threading.RLock()
        #: The state that `on_change` has seen, or `None` before the initial state.
        self.reported = reported
        #: The monotonic time of the last progress event.
        self.progress_time = 0.0
        self.failure: Exception | None = None

    def read(self) -> dict[str, Entry]:
        """Returns the live entries, or raises the error that ended the watch."""
        # In this order, so that a concurrent `fail` cannot make the cache appear empty.
        entries = self._visible
        if self.failure is not None:
            # Otherwise the traceback would grow with each read.
            raise self.failure.with_traceback(None)
        return entries

    def apply(self, change: Change) -> list[Update]:
        """Applies a change, and returns the calls of `on_change`. Raises if the change would exceed a size bound."""
        if change.kind == "progress":
            return self._publish()

        if change.kind == "reset":
            self._latest, self._latest_bytes, self._pending = {}, 0, []
            return []

        is_valid = change.entry is None or self._options.accepts(change.entry)
        if self._latest is not self._visible:
            # After a reset, the last valid entry is still in the visible state.
            last_valid = self._latest.get(change.key) or self._visible.get(change.key)
            if is_valid or last_valid is not None:
                self._update(change if is_valid else replace(change, entry=last_valid))
                self._check_bounds()
        elif is_valid:
            self._pending.append(change)
        return []

    def _publish(self) -> list[Update]:
        """Makes the pending changes or the loaded state visible, and returns the calls of `on_change`."""
        with self.lock:
            updates = [self._update(change) for change in self._pending]
        self._pending = []
        self._check_bounds()
        self._visible, self.progress_time = self._latest, monotonic()

        if self._options.on_change is None:
            return []
        before, self.reported = self.reported, self._latest
        if before is self._latest:
            return [update for update in updates if _differs(update[1], update[2])]
        return [] if before is None else _differences(before, self._latest)

    def _update(self, change: Change) -> Update:
        previous = self._latest.get(change.key)
        self._latest_bytes += _size(change.entry) - _size(previous)
        change.apply_to(self._latest)
        return change.key, previous, change.entry

    def fail(self, error: Exception) -> None:
        """Drops the entries, and makes reads raise the first error that was reported."""
        self.failure = self.failure or error
        self._visible, self._latest = {}, {}
        self.reported = None

    def _check_bounds(self) -> None:
        self._check("max_bytes", self._latest_bytes, self._options.max_bytes)
        self._check("max_keys", len(self._latest), self._options.max_keys)

    def _check(self, option: str, size: int, allowed: int) -> None:
        if size > allowed:
            raise KvError(
                f"the cache of {self._options.prefix!r} needs a {option} of at least {size}, but it is {allowed};"
                " raise it, or use a longer prefix or a filter",
                "OUT_OF_RANGE",
                "CACHE_TOO_LARGE",
            )


def _differences(before: dict[str, Entry], after: dict[str, Entry]) -> list[Update]:
    keys = sorted(before.keys() | after.keys())
    return [(key, before.get(key), after.get(key)) for key in keys if _differs(before.get(key), after.get(key))]


def _differs(previous: Entry | None, current: Entry | None) -> bool:
    if previous is None or current is None:
        return previous is not current

    # The remaining TTL differs without a write, and a restored cluster can reuse a version.
    return (previous.version, previous.text, previous.raw) != (current.version, current.text, current.raw)


def _size(entry: Entry | None) -> int:
    return 0 if entry is None else len(entry.key.encode()) + len(entry.raw or (entry.text or "").encode())

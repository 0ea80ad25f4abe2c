# Generated from _aio_history_methods.py by clients/python/generate. Do not edit.
"""The key history methods of `Client`."""

import time
from abc import abstractmethod
from collections.abc import Generator
from datetime import datetime, timedelta

from kvstore import _history as key_history
from kvstore import _past as past
from kvstore import _rollback as rollbacks
from kvstore._arguments import Ttl
from kvstore._entry import Entry
from kvstore._history import HistoryPolicy, KeyVersion, PurgePages, VersionPages
from kvstore._operations import UNSET, Operation, Pages, Unset, expected_version
from kvstore._readiness import BuildWait
from kvstore._rollback import PlanPages, RollbackPlan
from kvstore.errors import KvError, QuotaExceeded


class HistoryMethods:
    """Manages history policies, reads past versions, and rolls keys back."""

    _timeout: float

    @abstractmethod
    def _run[T](self, operation: Operation[T], timeout: float | None) -> T: ...

    @abstractmethod
    def _paged_items[T](self, pages: Pages[T], timeout: float | None) -> Generator[T]: ...

    def enable_history(
        self,
        prefix: str | None = None,
        *,
        pattern: str | None = None,
        delimiter: str | None = None,
        versions: int | None = None,
        keep: int | timedelta | None = None,
        grace: int | timedelta | None = None,
        timeout: float | None = None,
    ) -> HistoryPolicy:
        """Creates the history policy of a prefix or a pattern, or changes its limits. Needs the admin permission.

        It waits until the existing values are recorded. An omitted limit keeps the policy's current value. The server's
        warning about a probable mistake, such as a "*" in `prefix`, is logged.

        pattern: replaces `prefix`. A segment "*" stands for any one segment, as in "tenants/*/config/".
        delimiter: the character that ends a segment of the pattern. Defaults to "/".
        versions: the number of versions to keep for each key, from 2 to 250. Defaults to 20.
        keep: how long to keep a replaced or deleted version, in seconds or as a `timedelta`. Defaults to 90 days.
        grace: how long to delay a lower limit, so that another call can raise it again without a loss. By default, a
        lower limit deletes versions at once.
        timeout: the time limit in seconds, including the wait, which is otherwise unlimited.
        """
        build = BuildWait("policy", key_history.policy_name(prefix, pattern), timeout)
        policy = self._run(key_history.enable(prefix, pattern, delimiter, versions, keep, grace), timeout)

        while not policy.ready:
            time.sleep(build.delay())
            poll_timeout = build.time_left(self._timeout)
            try:
                policies = self.history_policies(timeout=poll_timeout)
            except KvError as error:
                build.poll_failed(error)
            else:
                policy = build.find({each.prefix: each for each in policies})
        return policy

    def disable_history(
        self, prefix: str | None = None, *, pattern: str | None = None, timeout: float | None = None
    ) -> bool:
        """Removes a policy and deletes its history. Returns whether the policy existed. Needs the admin permission."""
        return self._run(key_history.disable(prefix, pattern), timeout)

    def history_policies(self, *, timeout: float | None = None) -> list[HistoryPolicy]:
        """Lists the policies that cover keys which the user may read, in prefix order."""
        return self._run(key_history.policies(), timeout)

    def history(
        self,
        key: str,
        *,
        since: datetime | None = None,
        deleted_only: bool = False,
        omit_values: bool = False,
        page_size: int | None = None,
        timeout: float | None = None,
    ) -> Generator[KeyVersion]:
        """Iterates over the versions of a key, newest first. `timeout` applies to each page.

        since: omit the changes before this time, which needs a time zone.
        deleted_only: return only the newest version, and only if that version removed the key.
        page_size: the number of versions per page, from 1 to 1,000. Defaults to 100.
        """
        return self._paged_items(VersionPages("key", key, since, deleted_only, omit_values, page_size), timeout)

    def history_prefix(
        self,
        prefix: str,
        *,
        since: datetime | None = None,
        deleted_only: bool = False,
        omit_values: bool = False,
        page_size: int | None = None,
        timeout: float | None = None,
    ) -> Generator[KeyVersion]:
        """Like `history`, for all keys under a prefix, in key order."""
        return self._paged_items(VersionPages("prefix", prefix, since, deleted_only, omit_values, page_size), timeout)

    def get_version(self, key: str, version: int, *, timeout: float | None = None) -> KeyVersion | None:
        """Reads one version of a key. Returns `None` if the history does not have that version."""
        return self._run(key_history.get_version(key, version), timeout)

    def get_at(self, key: str, at: datetime, *, timeout: float | None = None) -> Entry | None:
        """Reads a key as it was at a past time. Returns `None` if it did not exist.

        The entry's `ttl` is the full lifetime that the key had then, and not the time that was left.
        """
        return self._run(past.get_at(key, at), timeout)

    def range_at(
        self,
        prefix: str,
        at: datetime,
        *,
        start: str | None = None,
        end: str | None = None,
        keys_only: bool = False,
        page_size: int | None = None,
        timeout: float | None = None,
    ) -> Generator[Entry]:
        """Like `get_at`, for all keys under a prefix, in key order. One policy must cover the entire prefix.

        All reads of one time see the same state, which has each transaction whole or not at all.

        start, end, keys_only, timeout: as for `range`.
        page_size: the number of entries per page, from 1 to 1,000. Defaults to 100.
        """
        return self._paged_items(past.PastPages(prefix, at, start, end, keys_only, page_size), timeout)

    def rollback(
        self,
        key: str,
        to_version: int,
        *,
        if_version: int | Unset = UNSET,
        if_unchanged: Entry | Unset | None = UNSET,
        ttl: Ttl | None = None,
        request_id: str | None = None,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Writes a past version of a key again. Returns the new version, or 0 if the restored version is a removal.

        if_version, if_unchanged: as for `put`, but one of them is required. `if_version=0` revives a deleted key.
        ttl: the restored value's time to live, where 0 means none. By default, the version's last TTL starts again.
        """
        version = expected_version(key, if_version, if_unchanged)
        operation = rollbacks.rollback(key, to_version, version, ttl, request_id)
        return self._run(operation.with_comment(comment), timeout)

    def plan_rollback(self, prefix: str, to: datetime, *, timeout: float | None = None) -> RollbackPlan:
        """Plans the return of a prefix to its state at a time, and changes nothing. `timeout` applies to each page."""
        pages = PlanPages(prefix, to)
        while not pages.finished:
            pages.add(self._run(pages.page(), timeout))
        return pages.plan()

    def apply_rollback(
        self,
        plan: RollbackPlan,
        *,
        skip_unreachable: bool = False,
        comment: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Applies a plan, and returns the number of restored keys.

        Each page is atomic, and has its own `timeout`. A page that a quota rejects is retried after the other pages,
        because they may delete keys. If a page fails, the applied pages stay applied, and the error's
        `metadata["restored"]` counts their keys. Plan again to continue.

        skip_unreachable: apply a plan that has unreachable keys, and leave those keys alone.
        """
        pages = rollbacks.page_steps(plan, skip_unreachable)
        restored = 0

        for retries_left in reversed(range(rollbacks.QUOTA_RETRIES + 1)):
            deferred = []
            for page in pages:
                try:
                    restored += self._run(rollbacks.page_rollback(page).with_comment(comment), timeout)
                except QuotaExceeded as error:
                    deferred.append(page)
                    rejection = error
                except KvError as error:
                    raise rollbacks.with_progress(error, restored) from error

            if not deferred:
                break
            if not restored or not retries_left:
                raise rollbacks.with_progress(rejection, restored) from rejection
            pages = deferred
            time.sleep(rollbacks.QUOTA_RETRY_SECONDS)
        return restored

    def purge_history(self, key: str, *, timeout: float | None = None) -> int:
        """Deletes the past versions of a key, and returns their number. Needs the admin permission.

        A deleted key loses its entire history.
        """
        return self._run(key_history.purge(key), timeout)

    def purge_history_prefix(self, prefix: str, *, all: bool = False, timeout: float | None = None) -> int:
        """Like `purge_history`, for all keys under a prefix.

        The purge is not atomic, so repeat it after an error. `timeout` applies to each page.

        all: confirms that an empty prefix means every key.
        """
        pages = PurgePages(prefix, all)
        purged = 0
        while not pages.finished:
            purged += self._run(pages.page(), timeout)
        return purged

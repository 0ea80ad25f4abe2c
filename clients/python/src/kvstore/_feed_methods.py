# Generated from _aio_feed_methods.py by clients/python/generate. Do not edit.
"""The change feed methods of `Client`."""

from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from kvstore import _feeds as feeds
from kvstore._arguments import Ttl
from kvstore._consumer_loop import Consumer
from kvstore._feeds import FeedBatch, FeedInfo
from kvstore._operations import Operation
from kvstore._polling import StopSignal

if TYPE_CHECKING:
    from kvstore._client import Client


class FeedMethods:
    """Manages and consumes durable change feeds."""

    @abstractmethod
    def _run[T](self, operation: Operation[T], timeout: float | None) -> T: ...

    def create_feed(
        self,
        name: str,
        *,
        prefix: str,
        keep: Ttl | None = None,
        max_bytes: int | None = None,
        state: bool = False,
        user: str | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Creates a feed of the changes under `prefix`. Returns false if it already existed. Needs the admin permission.

        A different definition with the same name fails with the reason FAILED_PRECONDITION.

        keep: how long an unacknowledged change is kept, in seconds or as a `timedelta`. Defaults to 7 days.
        max_bytes: the most bytes of unacknowledged changes. Defaults to 1 GiB.
        state: deliver the current contents of the prefix first, and after each reset.
        user: the user who may consume the feed. By default, only administrators may.
        """
        return self._run(feeds.create(name, prefix, keep, max_bytes, state, user), timeout)

    def delete_feed(self, name: str, *, timeout: float | None = None) -> bool:
        """Deletes a feed with its unacknowledged changes, and returns whether it existed. Needs the admin permission."""
        return self._run(feeds.delete(name), timeout)

    def list_feeds(self, *, timeout: float | None = None) -> list[FeedInfo]:
        """Returns the feeds that the user may consume or observe, in name order."""
        return self._run(feeds.list_all(), timeout)

    def consume(
        self,
        name: str,
        handler: Callable[[FeedBatch], object],
        *,
        ttl: Ttl | None = None,
        stop: StopSignal | None = None,
    ) -> None:
        """Passes each batch of a feed to `handler`, and acknowledges the batch when the handler returns.

        One consumer holds the feed at a time, and the others wait to take over. Changes are delivered again if their
        acknowledgment was lost, so the handler must be idempotent. If the consumer's lease is lost, the loop starts
        again with a new lease, and under asyncio it first cancels the handler.

        The loop outlasts outages and overload. Any other error, and any error of the handler, ends it and leaves the
        batch unacknowledged.

        ttl: how long the feed stays held by a consumer that has crashed or cannot reach the cluster. The default is
        that of `lock`.
        stop: an event. Once it is set, the loop completes its current batch, or its current `read_feed`, which waits
        for up to 5 seconds, and returns.
        """
        Consumer(cast("Client", self), name, handler, ttl, stop).run()

    def read_feed(self, name: str, lease: int, *, wait: Ttl | None = None, timeout: float | None = None) -> FeedBatch:
        """Takes a feed for a lease, and returns the batch after the last acknowledged one; see `consume`.

        wait: how long to wait for the feed and for a change, before returning a batch without a token. Defaults to 30
        seconds.
        timeout: the time limit in seconds, in addition to `wait`.
        """
        return self._run(feeds.read(name, lease, wait), timeout)

    def acknowledge_feed(self, name: str, lease: int, token: str, *, timeout: float | None = None) -> None:
        """Moves a feed past the batch with this token. Raises `ClaimLost` unless the lease holds the feed."""
        self._run(feeds.acknowledge(name, lease, token), timeout)

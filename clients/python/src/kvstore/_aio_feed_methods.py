"""The change feed methods of `AsyncClient`."""

from abc import abstractmethod
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, cast

from kvstore import _feeds as feeds
from kvstore._aio_consumer_loop import AsyncConsumer
from kvstore._arguments import Ttl
from kvstore._feeds import FeedBatch, FeedInfo
from kvstore._operations import Operation
from kvstore._polling import StopSignal

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient


class AsyncFeedMethods:
    """Manages and consumes durable change feeds."""

    @abstractmethod
    async def _run[T](self, operation: Operation[T], timeout: float | None) -> T: ...

    async def create_feed(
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
        return await self._run(feeds.create(name, prefix, keep, max_bytes, state, user), timeout)

    async def delete_feed(self, name: str, *, timeout: float | None = None) -> bool:
        """Deletes a feed with its unacknowledged changes, and returns whether it existed. Needs the admin permission."""
        return await self._run(feeds.delete(name), timeout)

    async def list_feeds(self, *, timeout: float | None = None) -> list[FeedInfo]:
        """Returns the feeds that the user may consume or observe, in name order."""
        return await self._run(feeds.list_all(), timeout)

    async def consume(
        self,
        name: str,
        handler: Callable[[FeedBatch], Awaitable[object]],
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
        await AsyncConsumer(cast("AsyncClient", self), name, handler, ttl, stop).run()

    async def read_feed(
        self, name: str, lease: int, *, wait: Ttl | None = None, timeout: float | None = None
    ) -> FeedBatch:
        """Takes a feed for a lease, and returns the batch after the last acknowledged one; see `consume`.

        wait: how long to wait for the feed and for a change, before returning a batch without a token. Defaults to 30
        seconds.
        timeout: the time limit in seconds, in addition to `wait`.
        """
        return await self._run(feeds.read(name, lease, wait), timeout)

    async def acknowledge_feed(self, name: str, lease: int, token: str, *, timeout: float | None = None) -> None:
        """Moves a feed past the batch with this token. Raises `ClaimLost` unless the lease holds the feed."""
        await self._run(feeds.acknowledge(name, lease, token), timeout)

"""The consumer loop of `AsyncClient.consume`. See "Feeds" in clients/SPECIFICATION.md."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._feeds import FeedBatch
from kvstore._keep_alive import AsyncLease
from kvstore._locking import LOGGER
from kvstore._operations import GET_RING
from kvstore._polling import WAIT_SECONDS, Backoff, StopSignal, is_transient, stop_signal
from kvstore._tasks import LoopCall
from kvstore.errors import ClaimLost, KvError, LeaseNotFound

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient


class AsyncConsumer:
    """Holds a feed with a lease, and acknowledges each batch after its handler has returned."""

    def __init__(
        self,
        client: AsyncClient,
        name: str,
        handler: Callable[[FeedBatch], Awaitable[object]],
        ttl: Ttl | None,
        stop: StopSignal | None,
    ) -> None:
        LoopCall.check(handler)
        self._client = client
        self._name = arguments.text("name", name)
        self._handler = handler
        self._ttl = arguments.ttl(ttl)
        self._stop = stop_signal(stop)
        self._backoff = Backoff(f"consume feed {name!r}")

    async def run(self) -> None:
        """Runs until the loop is stopped, with a new lease after each loss."""
        while not self._stop.is_set():
            if (lease := await self._grant()) is None:
                continue

            async with lease:
                while not (self._stop.is_set() or lease.lost):
                    batch = await self._read(lease)
                    if batch is not None and not (self._stop.is_set() or lease.lost):
                        await self._process(lease, batch)
                if lease.lost:
                    LOGGER.warning("the consumer of feed %r has lost its lease", self._name)

    async def _grant(self) -> AsyncLease | None:
        endpoints = self._client._endpoints
        try:
            if self._ttl is None and not endpoints.lock_ttl:
                await self._client._run(GET_RING, None)
            return await self._client.lease(endpoints.lock_ttl if self._ttl is None else self._ttl)
        except KvError as error:
            await self._recover(error, None)
            return None

    async def _read(self, lease: AsyncLease) -> FeedBatch | None:
        try:
            batch = await self._client.read_feed(self._name, lease.id, wait=WAIT_SECONDS)
        except KvError as error:
            await self._recover(error, lease)
            return None

        self._backoff.reset()
        return batch if batch.token else None

    async def _process(self, lease: AsyncLease, batch: FeedBatch) -> None:
        call = LoopCall()
        lease._on_stop = call.cancel
        await call.run(self._handler, batch)

        # Only the acknowledgment is repeated, because another read would pass the batch to the handler again.
        while not lease.lost:
            try:
                await self._client.acknowledge_feed(self._name, lease.id, batch.token)
                return
            except KvError as error:
                await self._recover(error, lease)

    async def _recover(self, error: KvError, lease: AsyncLease | None) -> None:
        """Prepares the next call after an error, or raises the error if it ends the loop."""
        if lease is not None and isinstance(error, (LeaseNotFound, ClaimLost)):
            lease._stop()
        elif not is_transient(error):
            raise error
        await asyncio.sleep(self._backoff.wait_after(error))

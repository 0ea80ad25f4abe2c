"""The worker loop of `AsyncClient.work`. See "Queues" in clients/SPECIFICATION.md."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._clock import monotonic
from kvstore._jobs import Job
from kvstore._keep_alive import RENEWAL_TIMEOUT_MAX_SECONDS
from kvstore._locking import LOGGER
from kvstore._polling import WAIT_SECONDS, Backoff, StopSignal, is_transient, stop_signal
from kvstore._queues import CLAIMS_PER_CALL
from kvstore._tasks import LoopCall, LoopGroup, LoopTimer
from kvstore._txn import finish
from kvstore.errors import ClaimLost, KvError, PermanentFailure

if TYPE_CHECKING:
    from kvstore._aio_client import AsyncClient

#: The length of the error text that a job keeps.
ERROR_BYTES_MAX = 512
CLAIM_LOST = "lost the claim of job %s of queue %r, so another worker may run the job"


class AsyncWorker:
    """Claims jobs, runs their handlers, and renews their claims."""

    def __init__(
        self,
        client: AsyncClient,
        queue: str,
        handler: Callable[[Job], Awaitable[object]],
        concurrency: int,
        ttl: Ttl,
        stop: StopSignal | None,
    ) -> None:
        LoopCall.check(handler)
        self._client = client
        self._queue = arguments.text("queue", queue)
        self._handler = handler
        self._concurrency = arguments.number("concurrency", concurrency, 1, arguments.U32_MAX)
        self._ttl = arguments.number("ttl", arguments.required_ttl(ttl), 1, arguments.U32_MAX)
        self._stop = stop_signal(stop)

        #: The jobs whose claims are renewed, and the calls of their handlers, by claim.
        self._running: dict[str, tuple[Job, LoopCall]] = {}
        self._claim_backoff = Backoff(f"claim jobs of queue {queue!r}")
        self._renewal_backoff = Backoff(f"renew claims of queue {queue!r}")

    async def run(self) -> None:
        """Runs until the loop is stopped, and then waits for the running handlers."""
        async with LoopTimer(self._ttl / 3, self._renew), LoopGroup() as handlers:
            while True:
                idle = await handlers.wait_for_capacity(self._concurrency)
                if self._stop.is_set():
                    return

                # The jobs run even if the loop was stopped during the call, because each has used up a delivery.
                for job in await self._claim(min(idle, CLAIMS_PER_CALL)):
                    handlers.start(partial(self._process, job))

    async def _claim(self, limit: int) -> list[Job]:
        try:
            jobs = await self._client.claim_jobs(self._queue, limit=limit, ttl=self._ttl, wait=WAIT_SECONDS)
        except KvError as error:
            if not is_transient(error):
                raise
            await asyncio.sleep(self._claim_backoff.wait_after(error))
            return []

        self._claim_backoff.reset()
        return jobs

    async def _process(self, job: Job) -> None:
        call = LoopCall()
        self._running[job.claim] = job, call
        self._client._claims[job.claim] = job._state
        try:
            await call.run(self._handler, job)
        except Exception as error:
            LOGGER.exception("job %s of queue %r failed in delivery %d", job.id, self._queue, job.deliveries)
            await self._end_claim(job, error)
        else:
            await self._end_claim(job, None)
        finally:
            del self._running[job.claim], self._client._claims[job.claim]

    async def _end_claim(self, job: Job, failure: Exception | None) -> None:
        """Finishes or fails a job, unless its claim has already ended."""
        if job._state.is_finished or job.lost:
            return

        try:
            if failure is None:
                await self._client.txn(do=[finish(job)])
            else:
                with job._state.ending():
                    await self._client.fail_job(job, _text(failure), permanent=isinstance(failure, PermanentFailure))
        except ClaimLost:
            LOGGER.warning(CLAIM_LOST, job.id, self._queue)
        except (KvError, RuntimeError) as error:
            LOGGER.warning(
                "cannot end the claim of job %s of queue %r, so it will expire: %s", job.id, self._queue, error
            )

    async def _renew(self) -> float:
        """Renews all claims, and returns the seconds until the next renewal."""
        began = monotonic()
        held = [job for job, _ in self._running.copy().values() if not (job._state.is_finished or job.lost)]
        # The timeout leaves time for another endpoint if this one is frozen.
        timeout = min(self._ttl / 3, RENEWAL_TIMEOUT_MAX_SECONDS)
        try:
            for jobs in batched(held, CLAIMS_PER_CALL, strict=False):
                for claim in await self._client.renew_claims(jobs, ttl=self._ttl, timeout=timeout):
                    self._cancel(claim)
        except KvError as error:
            return min(self._renewal_backoff.wait_after(error), self._ttl / 3)
        except RuntimeError:
            if not self._client._endpoints.closed:
                raise

        self._renewal_backoff.reset()
        return max(began + self._ttl / 3 - monotonic(), 0)

    def _cancel(self, claim: str) -> None:
        if (running := self._running.get(claim)) is None:
            return

        job, call = running
        if job._state.renewal_rejected():
            LOGGER.warning(CLAIM_LOST, job.id, self._queue)
            call.cancel()


def _text(error: Exception) -> str:
    """Returns an error's text in a form that can always be sent."""
    return (str(error) or repr(error)).encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")

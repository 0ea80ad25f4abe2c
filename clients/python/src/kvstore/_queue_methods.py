# Generated from _aio_queue_methods.py by clients/python/generate. Do not edit.
"""The job queue methods of `Client`."""

from abc import abstractmethod
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, cast

from kvstore import _arguments as arguments
from kvstore import _queues as queues
from kvstore._arguments import Ttl
from kvstore._jobs import ClaimState, Job
from kvstore._operations import Operation, Pages
from kvstore._polling import StopSignal
from kvstore._queues import QueueInfo, QueuePages, RetryPages
from kvstore._txn import TxnResult, enqueue_text, txn
from kvstore._worker_loop import Worker

if TYPE_CHECKING:
    from kvstore._client import Client


class QueueMethods:
    """Enqueues jobs, runs them, and manages their queues."""

    #: The claims of the jobs that `work` is running.
    _claims: dict[str, ClaimState]

    @abstractmethod
    def _run[T](self, operation: Operation[T], timeout: float | None) -> T: ...

    @abstractmethod
    def _paged_items[T](self, pages: Pages[T], timeout: float | None) -> Generator[T]: ...

    def enqueue(
        self,
        queue: str,
        value: object,
        *,
        delay: Ttl | None = None,
        max_deliveries: int | None = None,
        backoff: Ttl | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> str:
        """Adds a value to a queue as a JSON job, and returns the job's id. A transaction can also enqueue a job.

        delay: the seconds, or a `timedelta`, until the job is due.
        max_deliveries: the number of deliveries after which a failed job becomes a dead letter. Defaults to 10.
        backoff: the time until the job returns after its first failure, which doubles after each further failure.
        Defaults to 5 seconds.
        """
        return self.enqueue_text(
            queue,
            arguments.json_text("value", value),
            delay=delay,
            max_deliveries=max_deliveries,
            backoff=backoff,
            request_id=request_id,
            timeout=timeout,
        )

    def enqueue_text(
        self,
        queue: str,
        text: str,
        *,
        delay: Ttl | None = None,
        max_deliveries: int | None = None,
        backoff: Ttl | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> str:
        """Like `enqueue`, but takes already encoded JSON text."""
        operation = enqueue_text(queue, text, delay=delay, max_deliveries=max_deliveries, backoff=backoff)
        result = self._run(txn((), [operation], request_id=request_id), timeout)
        return cast(str, result.results[0].job_id)

    def work(
        self,
        queue: str,
        handler: Callable[[Job], object],
        *,
        concurrency: int = 1,
        ttl: Ttl = 30,
        stop: StopSignal | None = None,
    ) -> None:
        """Passes each job of a queue to `handler`, and renews the job's claim while the handler runs.

        A job is finished when its handler returns. For writes that must happen exactly once, the handler commits them
        in one transaction with `finish(job)`. If the handler raises, the job returns after its backoff, and
        `PermanentFailure` makes it a dead letter at once. If a claim is lost, `job.lost` becomes true, and under
        asyncio the handler is cancelled.

        The loop outlasts outages and overload. Any other error of `claim_jobs` ends it.

        concurrency: the most handlers that run at a time.
        ttl: how long a claim outlasts a worker that has crashed or cannot reach the cluster.
        stop: an event. Once it is set, the loop completes its current `claim_jobs`, which waits for up to 5 seconds,
        and returns when all handlers have ended.
        """
        Worker(cast("Client", self), queue, handler, concurrency, ttl, stop).run()

    def claim_jobs(
        self,
        queue: str,
        *,
        limit: int | None = None,
        ttl: Ttl | None = None,
        wait: Ttl | None = None,
        timeout: float | None = None,
    ) -> list[Job]:
        """Claims due jobs, oldest first. The caller must renew each claim, and finish or fail its job; see `work`.

        limit: the most jobs, from 1 to 100. Defaults to 1.
        ttl: the time until the claims expire. Defaults to 30 seconds.
        wait: how long to wait for a job before returning an empty list. Defaults to 30 seconds.
        timeout: the time limit in seconds, in addition to `wait`.
        """
        return self._run(queues.claim(queue, limit, ttl, wait), timeout)

    def renew_claims(
        self, claims: Iterable[Job | str], *, ttl: Ttl | None = None, timeout: float | None = None
    ) -> list[str]:
        """Extends up to 100 claims to `ttl` from now, by default 30 seconds. Returns the claims that have ended."""
        return self._run(queues.renew(claims, ttl), timeout)

    def fail_job(
        self, claim: Job | str, message: str, *, permanent: bool = False, timeout: float | None = None
    ) -> bool:
        """Ends a claim without finishing its job. Returns true if the job has become a dead letter.

        Raises `ClaimLost` if the claim has already ended, which an earlier attempt of this call may have caused.

        message: the cause, which becomes the job's `last_error`.
        permanent: make the job a dead letter even if it has deliveries left.
        """
        return self._run(queues.fail(claim, message, permanent), timeout)

    def retry_dead_jobs(self, queue: str, *, ids: Iterable[str] | None = None, timeout: float | None = None) -> int:
        """Enqueues the dead letters with these ids again, or all of them without `ids`. Returns their number.

        `timeout` applies to each page. Jobs that a failed attempt has enqueued are not counted.
        """
        pages, retried = RetryPages(queue, ids), 0
        while not pages.finished:
            retried += self._run(pages.page(), timeout)
        return retried

    def list_queues(self, queue: str | None = None, *, timeout: float | None = None) -> Generator[QueueInfo]:
        """Iterates over the queues that have jobs or dead letters, or yields only `queue`, even if it is empty."""
        return self._paged_items(QueuePages(queue), timeout)

    def _commit(self, operation: Operation[TxnResult], timeout: float | None) -> TxnResult:
        """Runs a transaction, and records which of the jobs of `work` it finishes."""
        if not self._claims:
            return self._run(operation, timeout)

        request: Any = operation.request
        finished = [state for each in request.operations if (state := self._claims.get(each.finish.claim))]
        with ExitStack() as stack:
            for state in finished:
                stack.enter_context(state.ending())
            result = self._run(operation, timeout)
            for state in finished:
                state.is_finished |= result.succeeded
        return result

"""The operations and results of the server's queue calls."""

from collections.abc import Iterable
from dataclasses import dataclass

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._history import from_unix_ms
from kvstore._jobs import Job
from kvstore._operations import DEFAULT_WAIT_SECONDS, Operation
from kvstore._txn import claim_of
from kvstore.v1 import kv_pb2

#: The most jobs of one ClaimJobs, and the most claims of one RenewClaims.
CLAIMS_PER_CALL = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueInfo:
    """The size of a queue. The counts are read one after the other, and each stops at 1,000,000."""

    name: str
    #: The jobs that wait for a worker.
    due: int
    #: The jobs that workers have claimed.
    claimed: int
    #: The jobs that wait for their delay or backoff.
    delayed: int
    #: The dead letters.
    dead: int
    #: How long the oldest due job has been due, or 0 if there is none.
    oldest_due_seconds: float


def claim(queue: str, limit: int | None, ttl: Ttl | None, wait: Ttl | None) -> Operation[list[Job]]:
    """Claims due jobs. It is retried like a read, because the jobs of a lost response return when their claims expire."""
    request = kv_pb2.ClaimJobsRequest(
        queue=arguments.text("queue", queue),
        limit=arguments.whole("limit", limit),
        ttl=arguments.ttl(ttl),
        wait=arguments.ttl(wait, "wait"),
    )
    seconds = DEFAULT_WAIT_SECONDS if wait is None else request.wait
    return Operation("claim_jobs", request, lambda response: list(map(_job, response.jobs)), wait=seconds)


def renew(claims: Iterable[Job | str], ttl: Ttl | None) -> Operation[list[str]]:
    """Extends claims. The result lists the claims that have ended."""
    if isinstance(claims, str) or not isinstance(claims, Iterable):
        raise arguments.wrong_type("claims", "an iterable of Job or str", claims)

    request = kv_pb2.RenewClaimsRequest(claims=map(claim_of, claims), ttl=arguments.ttl(ttl))
    return Operation("renew_claims", request, lambda response: list(response.lost), write=True)


def fail(claim: Job | str, message: str, permanent: bool) -> Operation[bool]:
    """Ends a claim without finishing its job. The result is whether the job has become a dead letter."""
    request = kv_pb2.FailJobRequest(
        claim=claim_of(claim),
        error=arguments.text("message", message),
        permanent=arguments.flag("permanent", permanent),
    )
    return Operation("fail_job", request, lambda response: bool(response.dead), write=True)


class RetryPages:
    """A cursor over the calls that enqueue dead letters again."""

    def __init__(self, queue: str, ids: Iterable[str] | None) -> None:
        selected = None if ids is None else arguments.texts("ids", ids)
        self._request = kv_pb2.RetryDeadJobsRequest(queue=arguments.text("queue", queue), ids=selected)
        # The server would take an empty list for all dead letters.
        self.finished = selected == []

    def page(self) -> Operation[int]:
        """Enqueues the next dead letters. The result is their number."""
        return Operation("retry_dead_jobs", self._request, self._decode, write=True)

    def _decode(self, response: kv_pb2.RetryDeadJobsResponse) -> int:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return response.retried


class QueuePages:
    """A cursor over the queues."""

    def __init__(self, queue: str | None) -> None:
        self._request = kv_pb2.ListQueuesRequest(queue=arguments.optional_text("queue", queue) or "")
        self.finished = False

    def page(self) -> Operation[list[QueueInfo]]:
        """Reads the next page."""
        return Operation("list_queues", self._request, self._decode)

    def _decode(self, response: kv_pb2.ListQueuesResponse) -> list[QueueInfo]:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return list(map(_queue, response.queues))


def _job(message: kv_pb2.Job) -> Job:
    return Job(
        id=message.id,
        text=message.value,
        claim=message.claim,
        deliveries=message.deliveries,
        max_deliveries=message.max_deliveries,
        time=from_unix_ms(message.time_ms),
        last_error=message.last_error,
    )


def _queue(message: kv_pb2.Queue) -> QueueInfo:
    return QueueInfo(
        name=message.name,
        due=message.due,
        claimed=message.claimed,
        delayed=message.delayed,
        dead=message.dead,
        oldest_due_seconds=message.oldest_due_seconds,
    )

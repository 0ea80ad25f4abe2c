"""The operations and results for rolling back a key or a prefix."""

from dataclasses import dataclass
from datetime import datetime

from kvstore import _arguments as arguments
from kvstore._arguments import U64_MAX, Ttl
from kvstore._history import unix_ms
from kvstore._operations import Operation, new_request_id
from kvstore.errors import KvError
from kvstore.v1 import kv_pb2

#: Bounds the memory of a plan.
PLAN_KEYS_MAX = 100_000

#: Pages that a quota rejects are retried for about 3 s, because freed usage takes up to a second to reach all shards.
QUOTA_RETRIES = 12
QUOTA_RETRY_SECONDS = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackStep:
    """Returns one key to a past version."""

    key: str
    #: The version to restore, or 0 to delete the key.
    to_version: int
    #: The version that the key must still have, or 0 if it must still be missing.
    if_version: int
    #: The restored value's TTL in seconds, where 0 means none. With `None`, the version's last TTL starts again.
    ttl: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackPlan:
    """The changes that would return a prefix to its state at a time."""

    #: The steps in key order. Each page is applied as one transaction.
    pages: tuple[tuple[RollbackStep, ...], ...]
    #: The keys whose history does not reach that time.
    unreachable_keys: tuple[str, ...]
    #: The changed keys that the plan leaves alone, because they had a lease then or have one now.
    leased_keys: tuple[str, ...]
    #: True if the time is before the policy's `consistent_since`, so the plan may include only part of a transaction.
    approximate: bool = False


def rollback(
    key: str, to_version: int, if_version: int | None, ttl: Ttl | None, request_id: str | None
) -> Operation[int]:
    """Rolls one key back. The result is its new version."""
    if if_version is None:
        raise TypeError("rollback needs if_unchanged or if_version, so that it cannot overwrite an unseen change")
    if to_version == 0:
        raise ValueError("to_version is 0; pass a version from the key's history, or use delete")

    step = _step_message(RollbackStep(key=key, to_version=to_version, if_version=if_version, ttl=arguments.ttl(ttl)))
    request = kv_pb2.RollbackRequest(steps=[step], request_id=new_request_id(request_id))
    return Operation("rollback", request, lambda response: int(response.versions[0]), write=True)


class PlanPages:
    """Collects the pages of a plan."""

    def __init__(self, prefix: str, to: datetime) -> None:
        self._request = kv_pb2.PlanRollbackRequest(prefix=arguments.text("prefix", prefix), time_ms=unix_ms("to", to))
        self._pages: list[tuple[RollbackStep, ...]] = []
        self._unreachable_keys: list[str] = []
        self._leased_keys: list[str] = []
        self._approximate = False
        self._keys = 0
        self.finished = False

    def page(self) -> Operation[kv_pb2.PlanRollbackResponse]:
        """Reads the next page."""
        return Operation("plan_rollback", self._request, lambda response: response)

    def add(self, page: kv_pb2.PlanRollbackResponse) -> None:
        """Adds a page, or raises if the plan becomes too large."""
        self._keys += len(page.steps) + len(page.unreachable_keys) + len(page.leased_keys)
        if self._keys > PLAN_KEYS_MAX:
            message = f"the rollback plan has more than {PLAN_KEYS_MAX} keys; roll back longer prefixes one by one"
            raise KvError(message, "FAILED_PRECONDITION", "FAILED_PRECONDITION")

        if page.steps:
            self._pages.append(tuple(map(_step, page.steps)))
        self._unreachable_keys += page.unreachable_keys
        self._leased_keys += page.leased_keys
        self._approximate |= page.approximate

        self._request.page_token = page.next_page_token
        self.finished = not page.next_page_token

    def plan(self) -> RollbackPlan:
        """Returns the complete plan."""
        assert self.finished
        return RollbackPlan(
            pages=tuple(self._pages),
            unreachable_keys=tuple(self._unreachable_keys),
            leased_keys=tuple(self._leased_keys),
            approximate=self._approximate,
        )


def page_steps(plan: object, skip_unreachable: bool) -> list[list[kv_pb2.RollbackStep]]:
    """Validates a plan, and returns the steps of each page."""
    if not isinstance(plan, RollbackPlan):
        raise arguments.wrong_type("plan", "the result of plan_rollback", plan)
    if not arguments.flag("skip_unreachable", skip_unreachable) and plan.unreachable_keys:
        message = (
            f"the history does not reach the plan's time for {len(plan.unreachable_keys)} of its keys,"
            f" such as {plan.unreachable_keys[0]!r}; set skip_unreachable to restore the other keys"
        )
        raise KvError(message, "FAILED_PRECONDITION", "FAILED_PRECONDITION")

    return [list(map(_step_message, page)) for page in plan.pages if page]


def with_progress(error: KvError, restored: int) -> KvError:
    """Returns a copy of a page's error that also counts the keys of the applied pages."""
    message = f"the rollback stopped after restoring {restored} of its keys: {error.message}"
    metadata = {**error.metadata, "restored": str(restored)}
    return type(error)(message, error.code, error.reason, metadata, error.retry_after)


def page_rollback(steps: list[kv_pb2.RollbackStep]) -> Operation[int]:
    """Applies one page with a new request id. The result is the number of restored keys."""
    request = kv_pb2.RollbackRequest(steps=steps, request_id=new_request_id(None))
    return Operation("rollback", request, lambda _: len(steps), write=True)


def _step(message: kv_pb2.RollbackStep) -> RollbackStep:
    ttl = message.ttl if message.HasField("ttl") else None
    return RollbackStep(key=message.key, to_version=message.to_version, if_version=message.if_version, ttl=ttl)


def _step_message(step: RollbackStep) -> kv_pb2.RollbackStep:
    return kv_pb2.RollbackStep(
        key=arguments.text("key", step.key),
        to_version=arguments.number("to_version", step.to_version, 0, U64_MAX),
        if_version=arguments.number("if_version", step.if_version, 0, U64_MAX),
        ttl=arguments.ttl(step.ttl),
    )

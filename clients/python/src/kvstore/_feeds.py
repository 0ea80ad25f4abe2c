"""The operations and results of the server's feed calls."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._entry import Entry, entry
from kvstore._history import from_unix_ms
from kvstore._operations import DEFAULT_WAIT_SECONDS, Operation
from kvstore._watch import KINDS, ChangeKind
from kvstore.v1 import kv_pb2


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedInfo:
    """A feed and its lag."""

    name: str
    #: The prefix of the keys; `None` if the user may not read them.
    prefix: str | None
    #: How long an unacknowledged change is kept.
    keep: timedelta
    #: The most bytes of unacknowledged changes.
    max_bytes: int
    #: True if the feed delivers the current contents after a reset.
    state: bool
    #: The user who may consume the feed. Empty if only administrators may.
    user: str
    #: The age of the oldest unacknowledged change, or 0 if there is none.
    lag_seconds: float
    #: The size of the unacknowledged changes.
    lag_bytes: int
    #: The lease of the current consumer, if there is one.
    lease: int | None
    #: Why the feed has dropped changes and stopped. Empty if the feed is running.
    stopped: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedChange:
    """A change to one key."""

    #: "put", "deleted" or "expired".
    kind: ChangeKind
    key: str
    #: The version of the write or delete, or of the value that has expired.
    version: int
    #: The new entry for a put, and `None` otherwise.
    entry: Entry | None
    #: The commit time in UTC, which all changes of a transaction share; `None` for a key of the current contents.
    time: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedBatch:
    """A batch of a feed, which is delivered again until it is acknowledged."""

    #: If true, the consumer must discard its copy. The batch has no changes.
    reset: bool
    #: The changes of whole transactions, in order for each key.
    changes: tuple[FeedChange, ...]
    #: True if a copy is not yet a complete state of the prefix after this batch.
    partial: bool
    #: Acknowledges the batch. Empty if the wait of `read_feed` has ended without a batch.
    token: str
    #: True if the wait of `read_feed` has ended while another lease holds the feed.
    busy: bool = False


def create(
    name: str, prefix: str, keep: Ttl | None, max_bytes: int | None, state: bool, user: str | None
) -> Operation[bool]:
    """Creates a feed. The result is false if it already existed."""
    request = kv_pb2.CreateFeedRequest(
        name=arguments.text("name", name),
        prefix=arguments.text("prefix", prefix),
        keep=arguments.ttl(keep, "keep"),
        max_bytes=arguments.whole("max_bytes", max_bytes, arguments.U64_MAX),
        state=arguments.flag("state", state),
        user=arguments.optional_text("user", user) or "",
    )
    return Operation("create_feed", request, lambda response: bool(response.created), write=True)


def delete(name: str) -> Operation[bool]:
    """Deletes a feed. The result is whether it existed."""
    request = kv_pb2.DeleteFeedRequest(name=arguments.text("name", name))
    return Operation("delete_feed", request, lambda response: bool(response.deleted), write=True)


def list_all() -> Operation[list[FeedInfo]]:
    """Lists the feeds."""
    return Operation("list_feeds", kv_pb2.ListFeedsRequest(), lambda response: list(map(_feed, response.feeds)))


def read(name: str, lease: int, wait: Ttl | None) -> Operation[FeedBatch]:
    """Takes a feed for a lease, and reads its next batch."""
    request = kv_pb2.ReadFeedRequest(
        name=arguments.text("name", name), lease=arguments.lease_id("lease", lease), wait=arguments.ttl(wait, "wait")
    )
    return Operation("read_feed", request, _batch, wait=DEFAULT_WAIT_SECONDS if wait is None else request.wait)


def acknowledge(name: str, lease: int, token: str) -> Operation[None]:
    """Moves a feed past a batch."""
    request = kv_pb2.AcknowledgeFeedRequest(
        name=arguments.text("name", name),
        lease=arguments.lease_id("lease", lease),
        token=arguments.text("token", token),
    )
    return Operation("acknowledge_feed", request, lambda _: None, write=True)


def _feed(message: kv_pb2.Feed) -> FeedInfo:
    return FeedInfo(
        name=message.name,
        prefix=message.prefix if message.HasField("prefix") else None,
        keep=timedelta(seconds=message.keep),
        max_bytes=message.max_bytes,
        state=message.state,
        user=message.user,
        lag_seconds=message.lag_seconds,
        lag_bytes=message.lag_bytes,
        lease=message.lease if message.HasField("lease") else None,
        stopped=message.stopped,
    )


def _batch(response: kv_pb2.ReadFeedResponse) -> FeedBatch:
    changes = tuple(map(_change, response.changes))
    return FeedBatch(
        reset=response.reset, changes=changes, partial=response.partial, token=response.token, busy=response.busy
    )


def _change(message: kv_pb2.FeedChange) -> FeedChange:
    item, kind = message.item, KINDS[message.kind]
    return FeedChange(
        kind=kind,
        key=item.key,
        version=item.version,
        entry=entry(item) if kind == "put" else None,
        time=from_unix_ms(message.time_ms) if message.time_ms else None,
    )

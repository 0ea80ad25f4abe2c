"""Client for kvstore, a distributed, persistent key/value store for JSON documents.

>>> from kvstore import Client
>>> with Client(["http://127.0.0.1:9090"]) as kv:
...     kv.put("user/1", {"name": "Ada"}, ttl=60)
...     kv.get("user/1").json()

`AsyncClient` has the same methods for asyncio. The generated code is in `kvstore.v1` and `kvstore.admin.v1`.
"""

from kvstore._aggregates import AggregateGroup, FieldTotals
from kvstore._aio_client import AsyncClient
from kvstore._aio_lock import AsyncElection, AsyncLeadership, AsyncLock
from kvstore._aio_session import AsyncSession
from kvstore._cache import AsyncCache, Cache
from kvstore._client import Client
from kvstore._entry import Entry
from kvstore._feeds import FeedBatch, FeedChange, FeedInfo
from kvstore._field_expressions import as_time, descending, each, nocase
from kvstore._fields import (
    Comparison,
    field,
    field_contains,
    field_contains_any,
    field_contains_any_text,
    field_contains_text,
    field_exists,
    field_one_of,
    field_one_of_text,
    field_text,
)
from kvstore._history import HistoryOperation, HistoryPolicy, KeyVersion
from kvstore._hook import CallHook
from kvstore._jobs import Job
from kvstore._keep_alive import AsyncLease, Lease
from kvstore._leases import LeaseInfo
from kvstore._lock import Election, Leadership, Lock
from kvstore._operations import Consistency, ShardStats, Stats
from kvstore._queries import IndexInfo, QueryPage, QueryPlan
from kvstore._queues import QueueInfo
from kvstore._rollback import RollbackPlan, RollbackStep
from kvstore._session import Session
from kvstore._transact import AsyncTransaction, Transaction
from kvstore._txn import (
    OperationResult,
    TxnResult,
    absent,
    add,
    delete,
    enqueue,
    enqueue_text,
    exists,
    finish,
    get,
    has_field,
    has_lease,
    has_raw,
    has_text,
    has_value,
    has_version,
    json_patch,
    json_patch_text,
    merge_patch,
    merge_patch_text,
    put,
    put_raw,
    put_text,
    touch,
    unchanged,
)
from kvstore._watch import Change, ChangeKind
from kvstore.errors import (
    ClaimLost,
    Corruption,
    DeadlineExceeded,
    DecodeError,
    FeedNotFound,
    FieldNotFound,
    InvalidArgument,
    KeyNotFound,
    KvError,
    LeaseNotFound,
    LockLost,
    OutcomeUnknown,
    Overloaded,
    PatchFailed,
    PermanentFailure,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
    Unavailable,
    Unsupported,
    VersionMismatch,
)

__version__ = "0.8.0"

__all__ = [
    "AggregateGroup",
    "AsyncCache",
    "AsyncClient",
    "AsyncElection",
    "AsyncLeadership",
    "AsyncLease",
    "AsyncLock",
    "AsyncSession",
    "AsyncTransaction",
    "Cache",
    "CallHook",
    "Change",
    "ChangeKind",
    "ClaimLost",
    "Client",
    "Comparison",
    "Consistency",
    "Corruption",
    "DeadlineExceeded",
    "DecodeError",
    "Election",
    "Entry",
    "FeedBatch",
    "FeedChange",
    "FeedInfo",
    "FeedNotFound",
    "FieldNotFound",
    "FieldTotals",
    "HistoryOperation",
    "HistoryPolicy",
    "IndexInfo",
    "InvalidArgument",
    "Job",
    "KeyNotFound",
    "KeyVersion",
    "KvError",
    "Leadership",
    "Lease",
    "LeaseInfo",
    "LeaseNotFound",
    "Lock",
    "LockLost",
    "OperationResult",
    "OutcomeUnknown",
    "Overloaded",
    "PatchFailed",
    "PermanentFailure",
    "PermissionDenied",
    "QueryPage",
    "QueryPlan",
    "QueueInfo",
    "QuotaExceeded",
    "RollbackPlan",
    "RollbackStep",
    "Session",
    "ShardStats",
    "Stats",
    "Transaction",
    "TxnResult",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "VersionMismatch",
    "__version__",
    "absent",
    "add",
    "as_time",
    "delete",
    "descending",
    "each",
    "enqueue",
    "enqueue_text",
    "exists",
    "field",
    "field_contains",
    "field_contains_any",
    "field_contains_any_text",
    "field_contains_text",
    "field_exists",
    "field_one_of",
    "field_one_of_text",
    "field_text",
    "finish",
    "get",
    "has_field",
    "has_lease",
    "has_raw",
    "has_text",
    "has_value",
    "has_version",
    "json_patch",
    "json_patch_text",
    "merge_patch",
    "merge_patch_text",
    "nocase",
    "put",
    "put_raw",
    "put_text",
    "touch",
    "unchanged",
]

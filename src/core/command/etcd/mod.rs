//! The commands of a shard in etcd mode, and their outcomes. `docs/internals/etcd.md` describes the
//! mode.
//!
//! The types mirror etcd's KV messages after validation. Commands carry no request id and are never
//! resent, because etcd's clients already handle unknown outcomes.

mod encoding;
mod keys;
pub mod notation;
mod range;

use std::cmp::Ordering;

use bytes::Bytes;

pub use self::keys::{KeySpan, etcd_key, is_etcd_key, native_key};
pub use self::range::{RangeCollector, RangeQuery, RangeResult, SortTarget};
use super::{Change, Command, LeaseUser, Outcome, TtlSeconds};
use crate::types::{Key, LeaseId, Value};

/// The sequence number of a change in the shard's change log. An empty store has revision 1.
pub type Revision = u64;

/// Maximum number of transactions that enclose an operation.
pub const TXN_DEPTH_MAX: usize = 48;

/// Covers the numbers and the framing of a record or an operation.
const OVERHEAD_BYTES: usize = 48;

/// A larger read-only transaction may name too many keys to run on an async runtime.
const SHORT_READ_BYTES_MAX: usize = 1 << 10;

/// A key with its value and metadata, which etcd calls `KeyValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Key,
    /// The value, which is empty if only keys were requested.
    pub value: Value,
    /// The metadata.
    pub meta: RecordMeta,
}

/// The metadata of a key. A missing key compares like the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordMeta {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision of the last write, which is the key's version in the native API.
    pub mod_revision: Revision,
    /// The number of writes since the key was created, which etcd calls its version.
    pub writes: u64,
    /// The lease to which the key is attached.
    pub lease: Option<LeaseId>,
}

/// A command of etcd mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdCommand {
    /// Runs a transaction. Put and DeleteRange are transactions with one operation.
    Txn {
        /// The transaction.
        txn: EtcdTxn,
        /// The user on whose behalf keys are attached to leases.
        user: LeaseUser,
    },
    /// Makes the revisions before this one unreadable.
    Compact(Revision),
    /// Creates a lease. The fields are those of [`super::LeaseCommand::Grant`].
    #[expect(missing_docs, reason = "the lease command documents the fields")]
    Grant { id: LeaseId, ttl: TtlSeconds, owner: String, leases_max: u64 },
    /// Ends a lease, and starts to remove its keys.
    #[expect(missing_docs, reason = "the lease command documents the fields")]
    Revoke { id: LeaseId, user: LeaseUser },
}

/// Comparisons, and two branches of operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdTxn {
    /// The comparisons. Even in a nested transaction, they see the state before the first write.
    pub comparisons: Vec<Comparison>,
    /// The operations that run if all comparisons hold. Each sees the earlier writes.
    pub success: Vec<EtcdOperation>,
    /// The operations that run otherwise.
    pub failure: Vec<EtcdOperation>,
}

/// A test that must hold for every key in a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    /// The keys.
    pub span: KeySpan,
    /// The field to compare, with the right-hand operand.
    pub operand: Operand,
    /// The order of the field relative to the operand.
    pub expected: Ordering,
    /// True if the comparison holds for any order except `expected`.
    pub is_negated: bool,
}

/// The right-hand side of a comparison. Numbers are signed, as in etcd's protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operand {
    /// Compared with the number of writes.
    Writes(i64),
    /// Compared with the revision that created the key.
    CreateRevision(i64),
    /// Compared with the revision of the last write.
    ModRevision(i64),
    /// Compared with the lease id, which is 0 for a key without a lease.
    Lease(i64),
    /// Compared with the value's bytes. The comparison fails if there is no key.
    Value(Bytes),
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdOperation {
    /// Reads keys.
    Range(RangeQuery),
    /// Stores a value.
    Put(EtcdPut),
    /// Deletes keys.
    Delete {
        /// The keys.
        span: KeySpan,
        /// True if the result includes the deleted records.
        returns_previous: bool,
    },
    /// Runs a nested transaction.
    Txn(EtcdTxn),
}

/// A write of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdPut {
    /// The key.
    pub key: Key,
    /// The value, or `None` to keep the value of a key that must exist.
    pub value: Option<Value>,
    /// The key's lease after the write.
    pub lease: PutLease,
    /// True if the result includes the replaced record.
    pub returns_previous: bool,
}

/// The effect of a put on the key's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutLease {
    /// The key has no lease afterwards.
    Detach,
    /// The key must exist, and keeps its lease.
    Keep,
    /// The key is attached to this lease.
    Attach(LeaseId),
}

/// A read that needs no log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdRead {
    /// Reads the current and the compacted revision.
    Status,
    /// Runs a transaction without writes.
    Txn(EtcdTxn),
    /// Reads the first keys of a range, up to a limit on the work and on the size of the result.
    Page {
        /// The range.
        query: RangeQuery,
        /// True if an earlier page has checked the revision, so that a compaction since then
        /// matters only once the history is trimmed.
        is_continuation: bool,
    },
}

/// The outcome of an [`EtcdCommand`] or an [`EtcdRead`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdOutcome {
    /// The store's revision afterwards.
    pub revision: Revision,
    /// The response, or the reason why nothing changed.
    pub result: Result<EtcdResponse, EtcdError>,
}

/// The response to a command or a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdResponse {
    /// The result of a transaction.
    Txn(TxnResult),
    /// One page of a range.
    Page {
        /// The result for the keys that the page covers.
        result: RangeResult,
        /// The first key of the next page, or `None` at the end of the range.
        resume: Option<Key>,
    },
    /// The oldest readable revision, or `None` if the store was never compacted.
    Compacted(Option<Revision>),
    /// The lease was created.
    Granted,
    /// The lease has ended.
    Revoked {
        /// True if the lease has more keys than one command removes.
        has_more_keys: bool,
    },
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// True if all comparisons held.
    pub succeeded: bool,
    /// For each operation of the chosen branch: the store's revision after it, and its result.
    pub results: Vec<(Revision, EtcdOperationResult)>,
}

/// The result of an [`EtcdOperation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdOperationResult {
    /// The keys that were read.
    Range(RangeResult),
    /// The replaced record, if it was requested and existed.
    Put(Option<Record>),
    /// Keys were deleted.
    Delete {
        /// The number of deleted keys.
        deleted: u64,
        /// The deleted records, if they were requested.
        previous: Vec<Record>,
    },
    /// The result of a nested transaction.
    Txn(TxnResult),
}

/// The reason why a shard in etcd mode rejects a request. The discriminants are the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum EtcdError {
    #[error("the revision has been compacted")]
    Compacted = 1,
    #[error("the revision does not exist yet")]
    FutureRevision = 2,
    #[error("the put keeps the value or the lease of a key that does not exist")]
    KeyNotFound = 3,
    #[error("the lease has ended or never existed")]
    LeaseNotFound = 4,
    #[error("the lease belongs to another user")]
    LeaseNotOwned = 5,
    #[error("a lease with this id already exists")]
    LeaseExists = 6,
    #[error("the limit on leases is reached")]
    TooManyLeases = 7,
    #[error("the transaction examines too many keys or returns too many bytes")]
    TooLarge = 8,
    #[error("the shard is not in etcd mode")]
    NotInEtcdMode = 9,
    #[error("keys cannot have a ttl or be touched in etcd mode; attach them to a lease instead")]
    TtlUnsupported = 10,
    #[error(
        "keys cannot contain characters above U+00FF in etcd mode, because each character is one byte of an etcd key"
    )]
    KeyUnsupported = 11,
}

impl Record {
    /// Returns the approximate size of the record in memory and in a message.
    pub fn size_bytes(&self) -> usize {
        OVERHEAD_BYTES + self.key.as_bytes().len() + self.value.bytes().len()
    }
}

impl RecordMeta {
    /// Returns the metadata after a write at `revision` that replaces `previous`.
    pub fn after_write(previous: Option<Self>, revision: Revision, lease: Option<LeaseId>) -> Self {
        Self {
            create_revision: previous.map_or(revision, |previous| previous.create_revision),
            mod_revision: revision,
            writes: previous.map_or(1, |previous| previous.writes.saturating_add(1)),
            lease,
        }
    }
}

impl Comparison {
    /// True if the comparison holds for a key with this metadata and value.
    pub fn holds(&self, meta: &RecordMeta, value: &[u8]) -> bool {
        let order = match &self.operand {
            Operand::Writes(operand) => meta.writes.cast_signed().cmp(operand),
            Operand::CreateRevision(operand) => meta.create_revision.cast_signed().cmp(operand),
            Operand::ModRevision(operand) => meta.mod_revision.cast_signed().cmp(operand),
            Operand::Lease(operand) => {
                meta.lease.map_or(0, |id| id.get().cast_signed()).cmp(operand)
            }
            Operand::Value(operand) => value.cmp(operand),
        };
        (order == self.expected) != self.is_negated
    }

    /// True if the comparison needs values.
    pub const fn reads_values(&self) -> bool {
        matches!(self.operand, Operand::Value(_))
    }
}

impl EtcdTxn {
    /// Returns a transaction that only runs `operation`.
    pub fn of(operation: EtcdOperation) -> Self {
        Self { success: vec![operation], ..Self::default() }
    }

    /// Returns the operations of both branches, without descending into nested transactions.
    pub fn operations(&self) -> impl Iterator<Item = &EtcdOperation> {
        self.success.iter().chain(&self.failure)
    }

    /// True if no branch writes, at any depth.
    pub fn is_read_only(&self) -> bool {
        !self
            .has_operation(&|it| matches!(it, EtcdOperation::Put(_) | EtcdOperation::Delete { .. }))
    }

    /// True if the transaction may read more than the current records of the keys that it names.
    pub fn may_scan(&self) -> bool {
        self.comparisons.iter().any(|comparison| comparison.span.is_range())
            || self.operations().any(|operation| match operation {
                EtcdOperation::Range(query) => query.may_scan(),
                EtcdOperation::Put(_) => false,
                EtcdOperation::Delete { span, .. } => span.is_range(),
                EtcdOperation::Txn(nested) => nested.may_scan(),
            })
    }

    /// Returns the approximate size of the transaction in memory and in the log.
    pub fn size_bytes(&self) -> usize {
        let comparisons = self.comparisons.iter().map(|Comparison { span, operand, .. }| {
            span.size_bytes() + if let Operand::Value(value) = operand { value.len() } else { 0 }
        });
        let operations = self.operations().map(|operation| match operation {
            EtcdOperation::Range(RangeQuery { span, .. }) | EtcdOperation::Delete { span, .. } => {
                span.size_bytes()
            }
            EtcdOperation::Put(EtcdPut { key, value, .. }) => {
                key.as_bytes().len() + value.as_ref().map_or(0, |value| value.bytes().len())
            }
            EtcdOperation::Txn(nested) => nested.size_bytes(),
        });
        comparisons.chain(operations).map(|bytes| OVERHEAD_BYTES + bytes).sum()
    }

    fn has_operation(&self, test: &impl Fn(&EtcdOperation) -> bool) -> bool {
        self.operations().any(|operation| match operation {
            EtcdOperation::Txn(nested) => nested.has_operation(test),
            other => test(other),
        })
    }
}

impl EtcdOperationResult {
    /// Returns the records that the operation returns, excluding those of a nested transaction.
    pub fn records(&self) -> &[Record] {
        match self {
            Self::Range(result) => &result.records,
            Self::Put(previous) => previous.as_slice(),
            Self::Delete { previous, .. } => previous,
            Self::Txn(_) => &[],
        }
    }
}

impl EtcdRead {
    /// True unless the read needs only the current records of a few keys.
    pub fn may_scan(&self) -> bool {
        match self {
            Self::Status => false,
            Self::Txn(txn) => txn.may_scan() || txn.size_bytes() > SHORT_READ_BYTES_MAX,
            Self::Page { query, .. } => query.may_scan(),
        }
    }
}

impl EtcdCommand {
    /// True if the command stores no new data, so that it is allowed on a full disk.
    pub(super) fn is_delete(&self) -> bool {
        match self {
            Self::Txn { txn, .. } => !txn.has_operation(&|it| matches!(it, EtcdOperation::Put(_))),
            Self::Compact(_) | Self::Revoke { .. } => true,
            Self::Grant { .. } => false,
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Txn { txn, user } => txn.size_bytes() + user.size_bytes(),
            Self::Compact(_) => 0,
            Self::Grant { owner, .. } => owner.len(),
            Self::Revoke { user, .. } => user.size_bytes(),
        }
    }
}

impl From<EtcdCommand> for Command {
    fn from(command: EtcdCommand) -> Self {
        Change::Etcd(Box::new(command)).into()
    }
}

impl From<EtcdOutcome> for Outcome {
    fn from(outcome: EtcdOutcome) -> Self {
        Self::Etcd(Box::new(outcome))
    }
}

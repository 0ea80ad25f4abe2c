//! The commands of a shard's replicated state machine, and their outcomes.
//!
//! Applying a command is deterministic, because the log entry carries its own timestamp and nothing
//! depends on the local node. `encoding.rs` defines the binary format.

mod attribution;
mod change_log;
mod detailed_step;
mod encoding;
pub mod etcd;
pub mod fields;
mod index;
mod key_history;
mod lease;
mod lease_scope;
mod quota_violation;
mod quotas;
mod split;
mod txn;
mod txn_encoding;
mod txn_step;
mod txn_update;

use kvstore_storage::util::time::Timestamp;

pub use self::attribution::{Attribution, AttributionFields, COMMENT_BYTES_MAX};
pub use self::change_log::ChangeLogUpdate;
pub use self::detailed_step::DetailedStep;
pub use self::encoding::{
    DecodeError, EntryRules, Proposal, decode_outcomes, decode_proposal, encode_outcomes,
    encode_proposal, encode_proposal_with,
};
use self::etcd::{EtcdCommand, EtcdOutcome};
pub use self::index::{Backfill, IndexCommand};
pub use self::key_history::KeyHistoryCommand;
pub use self::lease::{
    LeaseBacklog, LeaseCommand, LeaseError, LeaseOutcome, LeaseRef, LeaseUser, MIGRATED_OWNER,
    Postponement, lease_hash, new_lease_id, put_lease_ids, read_lease_ids,
};
pub use self::lease_scope::LeaseScope;
pub use self::quota_violation::{
    OperationViolation, QuotaBalance, QuotaFindings, QuotaLimit, QuotaViolation,
};
pub use self::quotas::{QuotaCommand, QuotaMark, RecountStep};
pub use self::split::{CopiedRow, Reshard, Split};
pub use self::txn::{
    Condition, FoundValue, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
pub use self::txn_step::{
    Commit, CommitDecision, PRIMARY_POSITION, ParticipantResults, Prepare, PrepareNumber,
    PrepareNumbers, PreparedResult, TxnId, TxnPositions, TxnStep, TxnStepResult, put_votes,
    read_votes,
};
pub use self::txn_update::Update;
use crate::types::{Key, RequestId, Value, Version};

/// Seconds until a key expires, at least 1.
pub type TtlSeconds = std::num::NonZeroU32;

/// An atomic change to one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The change.
    pub change: Change,
    /// Makes retries idempotent: a retry returns the original outcome, and a different command with
    /// the same id is rejected.
    pub request_id: Option<RequestId>,
    /// The author of the change, for the key history. A retry may have another attribution.
    pub attribution: Option<Attribution>,
}

impl Command {
    /// Returns the size of the attribution in bytes, or 0 if there is none.
    pub fn attribution_bytes(&self) -> usize {
        self.attribution.as_ref().map_or(0, |attribution| attribution.as_bytes().len())
    }

    /// True if the command only removes data. Such commands are allowed even when the disk is
    /// nearly full.
    pub fn is_delete(&self) -> bool {
        match &self.change {
            // A tick removes the keys that have expired.
            Change::Delete { .. }
            | Change::DeleteMany { .. }
            | Change::History(_)
            | Change::Tick => true,
            // A split that has filled the disk must be able to reopen its source and to discard
            // its copies.
            Change::Split(step) => matches!(step, Split::Begin { .. } | Split::Receive { .. }),
            Change::Txn(txn) => txn.is_delete(),
            Change::Etcd(command) => command.is_delete(),
            // A full disk pauses a build, but an index can always be dropped.
            Change::Index(command) => {
                matches!(**command, IndexCommand::SetCatalog(_))
            }
            Change::KeyHistory(command) => {
                !matches!(**command, KeyHistoryCommand::Reconcile { records_values: true, .. })
            }
            Change::Quota(command) => !matches!(**command, QuotaCommand::Recount(_)),
            // A renewal only replaces a row, and rejecting it would expire the lease.
            Change::Lease(command) => !command.is_grant(),
            Change::TxnStep(step, _) => match &**step {
                TxnStep::Prepare(prepare) => prepare.part.is_delete(),
                TxnStep::Commit(commit) => commit.part.is_delete(),
                // The steps after the decision release locks and transaction records.
                TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => true,
            },
            Change::Put { .. }
            | Change::PutMany { .. }
            | Change::Check { .. }
            | Change::Reshard(_) => false,
        }
    }

    /// Returns the transaction, or the part of a transaction, that the command evaluates.
    pub fn txn(&self) -> Option<&Txn> {
        match &self.change {
            Change::Txn(txn) => Some(txn),
            Change::TxnStep(step, _) => match &**step {
                TxnStep::Prepare(prepare) => Some(&prepare.part),
                TxnStep::Commit(commit) => Some(&commit.part),
                TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => None,
            },
            _ => None,
        }
    }

    /// True if it is safe to resend the command when an earlier attempt may have been applied.
    pub fn is_repeatable(&self) -> bool {
        match &self.change {
            // Prepare and Commit are not resent automatically, because that would hide from the
            // transaction coordinator that an earlier attempt may still be in flight.
            Change::TxnStep(step, _) => !matches!(**step, TxnStep::Prepare(_) | TxnStep::Commit(_)),
            Change::Etcd(_) => false,
            Change::Index(_) | Change::Quota(_) => true,
            // A second purge would report that it has deleted nothing.
            Change::KeyHistory(command) => !command.is_purge(),
            Change::Lease(command) => !command.is_grant() || self.request_id.is_some(),
            Change::Put { .. }
            | Change::Delete { .. }
            | Change::PutMany { .. }
            | Change::DeleteMany { .. }
            | Change::Txn(_)
            | Change::Tick
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::History(_)
            | Change::Check { .. } => self.request_id.is_some(),
        }
    }
}

impl From<Change> for Command {
    /// Returns a command without a request id or an attribution.
    fn from(change: Change) -> Self {
        Self { change, request_id: None, attribution: None }
    }
}

/// A change of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Stores one value.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Value,
        /// The time to live, counted from the command's timestamp. `None` means no expiry.
        ttl: Option<TtlSeconds>,
        /// Required version of the key. [`Version::ABSENT`] requires that there is no such key.
        if_version: Option<Version>,
    },
    /// Removes one key.
    Delete {
        /// The key.
        key: Key,
        /// Required version of the key.
        if_version: Option<Version>,
    },
    /// Stores many values.
    PutMany {
        /// The keys and their values. For a duplicate key, the last value wins.
        entries: Vec<(Key, Value)>,
        /// The time to live of all entries, as in `Put`.
        ttl: Option<TtlSeconds>,
        /// The fingerprint of the entire batch, if the entries are only this shard's part. It identifies
        /// a retry whose parts differ after a resharding. Needs cluster version 8.
        part_of: Option<[u8; 16]>,
    },
    /// Removes many keys. The shard may stop before the end of the list, and the outcome reports
    /// how many keys it processed.
    DeleteMany {
        /// The keys.
        keys: Vec<Key>,
        /// The highest version to delete: keys with a newer version are kept. `None` means the
        /// shard's latest version.
        upto: Option<Version>,
    },
    /// Executes a single-shard transaction.
    Txn(Box<Txn>),
    /// Executes a two-phase commit step of a cross-shard transaction. Only a Commit can have
    /// quota findings, which are those of the participants.
    TxnStep(Box<TxnStep>, Option<Box<QuotaFindings>>),
    /// Only advances the shard's clock, so that keys expire even when there are no writes.
    Tick,
    /// Executes a step of a resharding or a restore.
    Split(Split),
    /// Trims or initializes the shard's change log.
    History(ChangeLogUpdate),
    /// Marks the log position at which every replica hashes its state for a consistency check. Like
    /// [`Self::Tick`], it only advances the shard's clock (the time used for TTL checks). Needs
    /// cluster version 3.
    Check {
        /// Identifies the check.
        id: u64,
    },
    /// Changes leases.
    Lease(LeaseCommand),
    /// Runs a command of etcd mode.
    Etcd(Box<EtcdCommand>),
    /// Defines or builds secondary indexes.
    Index(Box<IndexCommand>),
    /// Executes a step of a resharding with several sources.
    Reshard(Reshard),
    /// Maintains the past versions of keys.
    KeyHistory(Box<KeyHistoryCommand>),
    /// Maintains the quotas.
    Quota(Box<QuotaCommand>),
}

impl Change {
    /// Returns a two-phase commit step without quota findings.
    pub fn txn_step(step: TxnStep) -> Self {
        Self::TxnStep(Box::new(step), None)
    }

    /// Returns the keys that the change reads or writes, possibly with duplicates.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } => vec![key],
            Self::PutMany { entries, .. } => entries.iter().map(|(key, _)| key).collect(),
            Self::DeleteMany { keys, .. } => keys.iter().collect(),
            Self::Txn(txn) => txn.keys().collect(),
            Self::TxnStep(step, _) => match &**step {
                TxnStep::Prepare(Prepare { part, .. }) | TxnStep::Commit(Commit { part, .. }) => {
                    part.keys().collect()
                }
                TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => {
                    Vec::new()
                }
            },
            Self::Tick
            | Self::Split(_)
            | Self::Reshard(_)
            | Self::History(_)
            | Self::Check { .. }
            | Self::Lease(_)
            | Self::Etcd(_)
            | Self::KeyHistory(_)
            | Self::Quota(_)
            | Self::Index(_) => Vec::new(),
        }
    }

    /// Returns the rows that the change copies into a target shard, if it is such a step.
    pub fn copied_rows(&self) -> Option<&[CopiedRow]> {
        match self {
            Self::Split(Split::Rows { rows, .. }) | Self::Reshard(Reshard::Rows { rows, .. }) => {
                Some(rows)
            }
            _ => None,
        }
    }

    /// Returns the total size of the keys and values in bytes, which is used to limit queue sizes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.as_bytes().len() + value.bytes().len(),
            Self::Delete { key, .. } => key.as_bytes().len(),
            Self::PutMany { entries, .. } => {
                entries.iter().map(|(key, value)| key.as_bytes().len() + value.bytes().len()).sum()
            }
            Self::DeleteMany { keys, .. } => keys.iter().map(|key| key.as_bytes().len()).sum(),
            Self::Txn(txn) => txn.size_bytes(),
            Self::TxnStep(step, findings) => {
                step.size_bytes() + findings.as_deref().map_or(0, QuotaFindings::size_bytes)
            }
            Self::Tick | Self::Check { .. } => 0,
            Self::Reshard(step) => step.size_bytes(),
            Self::Split(step) => step.size_bytes(),
            Self::History(step) => step.size_bytes(),
            Self::Lease(command) => command.size_bytes(),
            Self::Etcd(command) => command.size_bytes(),
            Self::Index(command) => command.size_bytes(),
            Self::KeyHistory(command) => command.size_bytes(),
            Self::Quota(command) => command.size_bytes(),
        }
    }
}

/// The outcome of a command. The same on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The value is stored.
    Put {
        /// The key's new version.
        version: Version,
    },
    /// The key was deleted, or did not exist.
    Delete {
        /// True if the key existed before the delete.
        deleted: bool,
    },
    /// The values are stored.
    PutMany {
        /// The number of values stored.
        count: u32,
    },
    /// The first `done` keys of the list were deleted, except for keys with a version above `upto`.
    DeleteMany {
        /// The number of keys processed, at least 1.
        done: u32,
        /// The number of keys that were removed.
        deleted: u32,
        /// The version limit that was applied: keys with a higher version were kept.
        upto: Version,
    },
    /// The outcome of a single-shard transaction.
    Txn(Box<TxnOutcome>),
    /// The result of a two-phase commit step.
    TxnStep(Box<TxnStepResult>),
    /// A cross-shard transaction has locked one of the command's keys; nothing changed.
    Locked,
    /// The condition did not hold; nothing changed.
    Mismatch {
        /// The version that the command required.
        expected: Version,
        /// The version of the key.
        actual: Version,
    },
    /// The request id belongs to another write; nothing changed.
    RequestIdReused,
    /// The shard applied a command that has no result, such as a tick or an index command.
    Done,
    /// The result of a [`Split`] or [`Reshard`] step.
    Split {
        /// False if the step was rejected, for example because a newer attempt has begun.
        done: bool,
    },
    /// The shard is closed for writes because of a split; nothing changed. The write must go to the
    /// target shards.
    Closed,
    /// This command would have exceeded the limit on the bytes that one log entry may write;
    /// nothing changed. The proposing node proposes the command again in a later entry.
    Deferred,
    /// The command by itself exceeds the limit on the bytes that one log entry may write; nothing
    /// changed.
    TooLarge,
    /// The command is a retry of a transaction that was already applied, and the shard has not kept
    /// the documents that its gets returned.
    ReadsLost,
    /// The outcome of a lease command.
    Lease(Box<LeaseOutcome>),
    /// The outcome of a command of etcd mode, or of a native write that the mode does not allow.
    Etcd(Box<EtcdOutcome>),
    /// The shard prepares no more transactions, because a resharding is about to close it; nothing
    /// changed. The coordinator must abort the attempt, which releases its locks in other shards.
    Draining,
    /// The request id was recorded in shards that have since been merged, and the merged record
    /// does not show whether this write was applied. The command itself changed nothing.
    RetryInDoubt,
    /// The result of [`KeyHistoryCommand::Reconcile`].
    Reconciled {
        /// The number of keys processed, at least 1 unless the list is empty.
        done: u32,
    },
    /// The result of [`KeyHistoryCommand::Purge`].
    Purged {
        /// The number of versions that were deleted.
        count: u32,
    },
    /// The write would add data to a tenant that has reached its quota; nothing changed.
    OverQuota(Box<QuotaViolation>),
    /// The result of a two-phase commit step that has quota findings or a history time.
    DetailedStep(Box<DetailedStep>),
    /// The result of [`KeyHistoryCommand::PurgeKeys`].
    PurgedKeys {
        /// The number of keys processed, at least 1 unless the list is empty.
        done: u32,
        /// The number of past versions that were deleted.
        count: u32,
    },
    /// The shard's history clock after [`KeyHistoryCommand::AdvanceClock`].
    HistoryTime(Timestamp),
}

impl Outcome {
    /// The outcome of a batch that has stored `count` values.
    pub fn put_many(count: usize) -> Self {
        Self::PutMany { count: u32::try_from(count).unwrap_or(u32::MAX) }
    }
}

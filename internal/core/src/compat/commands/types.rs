//! The command and outcome types of release 0.4.0, which nests etcd and index commands in the lease
//! enums.

use super::convert::{working_change, working_command};
use crate::command::etcd::{EtcdCommand, EtcdOutcome};
use crate::command::{
    ChangeLogUpdate, Commit, IndexCommand, LeaseBacklog, LeaseUser, Postponement, Prepare, Split,
    TtlSeconds, Txn, TxnOutcome, TxnStep, TxnStepResult,
};
use crate::types::{Key, LeaseId, RequestId, Value, Version};
use crate::util::time::Timestamp;

/// An atomic change to one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The change.
    pub change: Change,
    /// Makes retries idempotent: a retry returns the original outcome, and a different command with
    /// the same id is rejected.
    pub request_id: Option<RequestId>,
}

impl Command {
    /// True if the command only removes data. Such commands are allowed even when the disk is
    /// nearly full.
    pub fn is_delete(&self) -> bool {
        working_command(self.clone()).is_delete()
    }

    /// Returns the transaction, or the part of a transaction, that the command evaluates.
    #[doc(hidden)]
    pub fn txn(&self) -> Option<&Txn> {
        match &self.change {
            Change::Txn(txn) => Some(txn),
            Change::TxnStep(step) => match &**step {
                TxnStep::Prepare(prepare) => Some(&prepare.part),
                TxnStep::Commit(commit) => Some(&commit.part),
                TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => None,
            },
            _ => None,
        }
    }

    /// True if it is safe to resend the command when an earlier attempt may have been applied.
    pub fn is_repeatable(&self) -> bool {
        working_command(self.clone()).is_repeatable()
    }
}

impl From<Change> for Command {
    /// Returns a command without a request id.
    fn from(change: Change) -> Self {
        Self { change, request_id: None }
    }
}

impl From<EtcdCommand> for Command {
    fn from(command: EtcdCommand) -> Self {
        Change::Lease(LeaseCommand::Etcd(Box::new(command))).into()
    }
}

impl From<IndexCommand> for Command {
    fn from(command: IndexCommand) -> Self {
        Change::Lease(LeaseCommand::Index(Box::new(command))).into()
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
    /// Executes a two-phase commit step of a cross-shard transaction.
    TxnStep(Box<TxnStep>),
    /// Only advances the shard's clock, so that keys expire even when there are no writes.
    Tick,
    /// Executes a step of a shard split.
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
    /// Changes leases, which needs cluster version 3, or runs a command of version 4.
    #[doc(hidden)]
    Lease(LeaseCommand),
}

impl Change {
    /// Returns the keys that the change reads or writes, possibly with duplicates.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } => vec![key],
            Self::PutMany { entries, .. } => entries.iter().map(|(key, _)| key).collect(),
            Self::DeleteMany { keys, .. } => keys.iter().collect(),
            Self::Txn(txn) => txn.keys().collect(),
            Self::TxnStep(step) => match &**step {
                TxnStep::Prepare(Prepare { part, .. }) | TxnStep::Commit(Commit { part, .. }) => {
                    part.keys().collect()
                }
                _ => Vec::new(),
            },
            Self::Tick
            | Self::Split(_)
            | Self::History(_)
            | Self::Check { .. }
            | Self::Lease(_) => Vec::new(),
        }
    }

    /// Returns the total size of the keys and values in bytes.
    pub fn size_bytes(&self) -> usize {
        working_change(self.clone()).size_bytes()
    }

    /// Returns the command of etcd mode that this change carries, if any.
    #[doc(hidden)]
    pub fn etcd(&self) -> Option<&EtcdCommand> {
        match self {
            Self::Lease(LeaseCommand::Etcd(command)) => Some(command),
            _ => None,
        }
    }

    /// Returns the index command, if this change is one.
    #[doc(hidden)]
    pub fn index(&self) -> Option<&IndexCommand> {
        match self {
            Self::Lease(LeaseCommand::Index(command)) => Some(command),
            _ => None,
        }
    }
}

/// A change to the leases of one shard. All except `Grant` and `Etcd` are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Creates a lease in its home.
    Grant {
        /// A new id. It differs between the attempts of one request.
        id: LeaseId,
        /// The time that the grant and each renewal allow.
        ttl: TtlSeconds,
        /// The user's principal, or empty without authentication.
        owner: String,
        /// The grant fails if the shard is already the home of this many leases.
        leases_max: u64,
    },
    /// Restarts the TTLs of leases in their home, even if their deadlines have passed.
    Renew {
        /// The leases.
        ids: Vec<LeaseId>,
        /// The user who sent the request.
        user: LeaseUser,
    },
    /// Ends a lease in its home, and starts to remove its keys there.
    Revoke {
        /// The lease.
        id: LeaseId,
        /// The user who sent the request.
        user: LeaseUser,
    },
    /// Handles due timers in the home: ends the overdue leases, and reschedules the others.
    Expire {
        /// The leases.
        ids: Vec<LeaseId>,
        /// A time at which the leader had a quorum. Leases with a later deadline do not end.
        at: Timestamp,
        /// For how long the leader had accepted renewals without interruption by then.
        serving_ms: u64,
    },
    /// Removes keys of leases that their home has reported as ended.
    Release {
        /// The leases.
        ids: Vec<LeaseId>,
        /// True if watchers see the keys as deleted, and false if as expired.
        is_revoked: bool,
    },
    /// Reschedules due timers.
    Postpone(Vec<Postponement>),
    /// Runs a command of etcd mode.
    Etcd(Box<EtcdCommand>),
    /// Changes the secondary indexes.
    Index(Box<IndexCommand>),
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
    /// The shard advanced its clock (the time used for TTL checks), or updated its change log.
    Tick,
    /// The result of a split step.
    Split {
        /// False if the step was rejected because a newer attempt to split the shard has begun.
        done: bool,
    },
    /// The shard is closed for writes because of a split; nothing changed. The write must go to the
    /// child shards.
    Closed,
    /// This command would have exceeded the limit on the bytes that one log entry may write;
    /// nothing changed. The proposing node proposes the command again in a later entry.
    Deferred,
    /// The command by itself exceeds the limit on the bytes that one log entry may write; nothing
    /// changed.
    TooLarge,
    /// The command is a retry of a transaction that was already applied. A retry executes the
    /// transaction's get operations again, and their results now exceed the size limit.
    RetryTooLarge,
    /// The outcome of a lease command.
    #[doc(hidden)]
    Lease(Box<LeaseOutcome>),
}

impl Outcome {
    /// The outcome of a batch that has stored `count` values.
    pub fn put_many(count: usize) -> Self {
        Self::PutMany { count: u32::try_from(count).unwrap_or(u32::MAX) }
    }

    /// Returns the outcome of etcd mode that this outcome carries, or else `self`.
    #[doc(hidden)]
    pub fn into_etcd(self) -> Result<EtcdOutcome, Self> {
        let Self::Lease(outcome) = self else { return Err(self) };
        match *outcome {
            LeaseOutcome::Etcd(outcome) => Ok(outcome),
            other => Err(Self::Lease(Box::new(other))),
        }
    }
}

impl From<EtcdOutcome> for Outcome {
    fn from(outcome: EtcdOutcome) -> Self {
        Self::Lease(Box::new(LeaseOutcome::Etcd(outcome)))
    }
}

/// The outcome of a [`LeaseCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The lease was created.
    Granted(LeaseId),
    /// The shard has reached its limit on leases; nothing changed.
    TooMany,
    /// Another lease has the id; nothing changed.
    IdTaken,
    /// This lease belongs to another user, and is unchanged.
    NotOwner(LeaseId),
    /// The leases were renewed.
    Renewed {
        /// The exceptions, which have ended or never existed.
        ended: Vec<LeaseId>,
    },
    /// The outcome of the other commands, each of which does a bounded amount of work.
    Progress {
        /// The number of leases that the command ended.
        ended: u64,
        /// The work that is left.
        backlog: LeaseBacklog,
    },
    /// The outcome of a command of etcd mode, or of a native write that the mode does not allow.
    Etcd(EtcdOutcome),
}

/// The cluster version whose rules apply to the transactions and two-phase commit steps of a log
/// entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryRules {
    /// Only updates, field conditions and lease conditions count against the work budget.
    Version3,
    /// Every document that a transaction reads counts against the work budget.
    Version4,
    /// As `Version4`, in etcd mode.
    Etcd,
}

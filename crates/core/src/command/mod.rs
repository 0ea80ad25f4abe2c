//! Commands: changes of one shard, and their outcomes.
//!
//! Every replica applies a command alike. The command carries its time, and nothing in it depends
//! on the node. `encoding.rs` has its bytes.

mod change_log;
mod encoding;
mod split;
mod txn;
mod txn_step;

pub use self::change_log::ChangeLogUpdate;
pub use self::encoding::{DecodeError, Proposal, decode_outcomes, encode_outcomes};
pub use self::split::{CopiedRow, Split};
pub use self::txn::{
    Condition, FoundValue, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
pub use self::txn_step::{
    Commit, CommitDecision, ParticipantResults, Prepare, PrepareNumber, PrepareNumbers,
    PreparedResult, TxnId, TxnStep, TxnStepResult,
};
#[doc(hidden)]
pub use self::txn_step::{put_votes, read_votes};

pub use crate::compat::command::*;
use crate::types::{Key, RequestId, Value, Version};

/// Seconds until a key expires, at least 1.
pub type TtlSeconds = std::num::NonZeroU32;

/// One change of one shard, applied whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The change.
    pub change: Change,
    /// Makes a repeat of this command return the first outcome. Another command with the same id is
    /// refused.
    pub request_id: Option<RequestId>,
}

impl Command {
    /// True if the command only removes data, which a nearly full disk still allows.
    pub fn is_delete(&self) -> bool {
        match &self.change {
            Change::Delete { .. } | Change::DeleteMany { .. } | Change::History(_) => true,
            Change::Txn(txn) => txn.is_delete(),
            // The last steps free what is locked.
            Change::TxnStep(step) => !matches!(**step, TxnStep::Prepare(_) | TxnStep::Commit(_)),
            _ => false,
        }
    }

    /// True if the command may be sent again after it may have been applied.
    pub fn is_repeatable(&self) -> bool {
        match &self.change {
            // Their coordinator has to know that there may be an earlier one on its way.
            Change::TxnStep(step) => !matches!(**step, TxnStep::Prepare(_) | TxnStep::Commit(_)),
            _ => self.request_id.is_some(),
        }
    }
}

impl From<Change> for Command {
    /// Returns a command without a request id.
    fn from(change: Change) -> Self {
        Self { change, request_id: None }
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
        /// Its lifetime, counted from the command's stamp; `None`: unlimited.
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
        /// Keys with their values. The last value of a repeated key stays.
        entries: Vec<(Key, Value)>,
        /// The lifetime of all of them, as in `Put`.
        ttl: Option<TtlSeconds>,
    },
    /// Removes many keys. It may stop before the last one.
    DeleteMany {
        /// The keys.
        keys: Vec<Key>,
        /// Keys with newer versions stay. `None`: the newest version that the shard has given out.
        upto: Option<Version>,
    },
    /// Does one of two lists of operations.
    Txn(Box<Txn>),
    /// Takes a step of a transaction over several shards.
    TxnStep(Box<TxnStep>),
    /// Changes only the shard's clock, so that keys expire while no writes come.
    Tick,
    /// Takes a step of a split.
    Split(Split),
    /// Changes what the shard keeps of its past.
    History(ChangeLogUpdate),
    /// Marks the log position at which every replica hashes its state for a consistency check.
    /// Like [`Self::Tick`], it changes only the clock. Needs cluster version 3.
    Check {
        /// Identifies the check.
        id: u64,
    },
}

impl Change {
    /// The keys that the change reads or writes. Some may come several times.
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
            Self::Tick | Self::Split(_) | Self::History(_) | Self::Check { .. } => Vec::new(),
        }
    }

    /// Bytes of keys and values, for bounding queues.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.as_bytes().len() + value.bytes().len(),
            Self::Delete { key, .. } => key.as_bytes().len(),
            Self::PutMany { entries, .. } => {
                entries.iter().map(|(key, value)| key.as_bytes().len() + value.bytes().len()).sum()
            }
            Self::DeleteMany { keys, .. } => keys.iter().map(|key| key.as_bytes().len()).sum(),
            Self::Txn(txn) => txn.size_bytes(),
            Self::TxnStep(step) => step.size_bytes(),
            Self::Tick | Self::Check { .. } => 0,
            Self::Split(step) => step.size_bytes(),
            Self::History(step) => step.size_bytes(),
        }
    }
}

/// The outcome of a command. The same on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The value is stored.
    Put {
        /// Its version.
        version: Version,
    },
    /// The key is absent.
    Delete {
        /// True if it was there before.
        deleted: bool,
    },
    /// The values are stored.
    PutMany {
        /// Their number.
        count: u32,
    },
    /// The first keys of a list are absent, but for those with newer versions.
    DeleteMany {
        /// The number of these keys, at least 1.
        done: u32,
        /// The number of keys that were removed.
        deleted: u32,
        /// The newest version that was to go.
        upto: Version,
    },
    /// The transaction is over.
    Txn(Box<TxnOutcome>),
    /// The answer to a step of a transaction over several shards.
    TxnStep(Box<TxnStepResult>),
    /// A transaction over several shards has locked a key of the command; nothing changed.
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
    /// The clock moved, or the history was changed.
    Tick,
    /// The answer to a step of a split.
    Split {
        /// False if a later attempt has begun.
        done: bool,
    },
    /// The shard takes no writes, because it is split; nothing changed. The shards that follow it
    /// take the write.
    Closed,
    /// The log entry had written too many bytes to take this command; nothing changed. The node
    /// that proposed the command proposes it again.
    Deferred,
    /// The command alone would write more than one log entry may; nothing changed.
    TooLarge,
    /// An earlier attempt applied the transaction, and its gets now find too many bytes to return.
    RetryTooLarge,
}

impl Outcome {
    /// The outcome of a batch that has stored `count` values.
    pub fn put_many(count: usize) -> Self {
        Self::PutMany { count: u32::try_from(count).unwrap_or(u32::MAX) }
    }
}

//! The cluster's version: the newest kinds of log entries, messages and parts of the state that all
//! its nodes understand.
//!
//! Programs of neighbouring releases run in one cluster, so operators upgrade it node by node. Each
//! node tells which versions its program speaks (`Release`). The cluster's state has the version
//! that holds (`state/version`). A node uses a [`Feature`] once the cluster has the version that
//! brings it.
//!
//! A release that adds a feature adds a version, unless that of the last release has none yet.

use serde::{Deserialize, Serialize};

/// Oldest cluster version that this program speaks. Nodes that tell nothing speak it, too.
const OLDEST: u32 = 1;

/// Newest cluster version that this program speaks.
pub(super) const NEWEST: u32 = 3;

/// Something that older programs do not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Commands with conditions on many keys.
    Transactions,
    /// Rows of a backup in the log.
    Restores,
    /// Changes that shards keep for those who watch them.
    Watch,
    /// Commands that remove many keys.
    DeleteRange,
    /// Reads of all shards at one moment.
    Snapshots,
    /// Comparison of the replicas' state hashes.
    ConsistencyChecks,
    /// Range deletes whose result is the same on every replica, however many keys a command has.
    DeterministicDeletes,
    /// Splits that carry the source shard's clock over to the new shards.
    SplitClock,
}

impl Feature {
    /// The cluster version that brings it.
    pub const fn since(self) -> u32 {
        match self {
            Self::Transactions
            | Self::Restores
            | Self::Watch
            | Self::DeleteRange
            | Self::Snapshots => 2,
            Self::ConsistencyChecks | Self::DeterministicDeletes | Self::SplitClock => 3,
        }
    }

    /// Its name in sentences.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transactions => "transactions",
            Self::Restores => "restores of whole backups",
            Self::Watch => "watches",
            Self::DeleteRange => "deletes of ranges",
            Self::Snapshots => "reads with SNAPSHOT",
            Self::ConsistencyChecks => "consistency checks",
            Self::DeterministicDeletes => "multi-key delete commands",
            Self::SplitClock => "splits with exact expiry times",
        }
    }
}

/// The program of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Its release, for people.
    pub release: String,
    /// The oldest cluster version that it speaks.
    pub oldest: u32,
    /// The newest cluster version that it speaks.
    pub newest: u32,
}

impl Release {
    /// This program, as one that speaks no cluster version above `newest`.
    pub fn this(newest: Option<u32>) -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            oldest: OLDEST,
            newest: newest.map_or(NEWEST, |newest| newest.clamp(OLDEST, NEWEST)),
        }
    }

    /// The program of a node that tells nothing about it.
    pub const fn unknown() -> Self {
        Self { release: String::new(), oldest: OLDEST, newest: OLDEST }
    }

    /// True if it speaks the cluster version `version`.
    pub fn speaks(&self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for Release {
    fn default() -> Self {
        Self::unknown()
    }
}

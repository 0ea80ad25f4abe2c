//! Feature gates based on the cluster version, which determines the log entries, messages and state
//! fields that all nodes understand.
//!
//! Adjacent releases can run in one cluster, which allows rolling upgrades. Each node reports the
//! cluster versions that its binary supports (`Release`), and the cluster state stores the active
//! version (`state/version`). A node uses a [`Capability`] only once the cluster has reached
//! the version that introduces it.
//!
//! A release that adds a feature must also add a cluster version. As an exception, it may reuse the
//! previous release's cluster version if no feature requires that version yet.

use serde::{Deserialize, Serialize};

/// The oldest cluster version at which this binary serves. It migrates an older cluster to this
/// version first ([`ClusterState::migrate`](super::ClusterState::migrate)).
pub const OLDEST_VERSION: u32 = 7;

/// The newest cluster version that this binary supports.
pub(super) const NEWEST: u32 = 8;

/// A feature that the previous release does not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// An interrupted resharding resumes its copy from a checkpoint. Version 7 can apply the steps
    /// too, but its resumed targets omit the copied rows from a new index.
    ResumableCopies,
    /// A put with `keep_ttl` fails if its key is missing.
    StrictKeepTtl,
    /// A full tenant may shrink a value, although the key history grows by a version.
    ShrinkingWrites,
    /// The record of a request id has the documents that a transaction read, and identifies the
    /// entire batch of which a shard stored a part.
    CompleteRecords,
    /// Read responses report recent cross-shard writes, so that cross-shard reads are atomic.
    AtomicReads,
    /// A test whose operand is a time compares with other times as instants.
    InferredTimes,
    /// A transaction may add to several fields of one document.
    FieldAdds,
    /// A put or delete may have a sequenced request id.
    SequencedIds,
    /// Feeds, which need the markers of cross-shard transactions and leaders that retain their changes.
    Feeds,
    /// Queues, whose nodes ask each other for due jobs.
    Queues,
}

impl Capability {
    /// Returns the cluster version that introduces the capability.
    pub const fn since(self) -> u32 {
        match self {
            Self::StrictKeepTtl
            | Self::ShrinkingWrites
            | Self::ResumableCopies
            | Self::CompleteRecords
            | Self::AtomicReads
            | Self::InferredTimes
            | Self::FieldAdds
            | Self::SequencedIds
            | Self::Feeds
            | Self::Queues => 8,
        }
    }
}

/// A view of the cluster version, such as the cluster state or a node.
pub trait VersionGate {
    /// Returns the active cluster version, or `None` if it is not known yet.
    fn active_version(&self) -> Option<u32>;

    /// True if all nodes are known to understand `capability`.
    fn has_capability(&self, capability: Capability) -> bool {
        self.active_version().is_some_and(|version| version >= capability.since())
    }
}

/// A node's release and the cluster versions that it supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The release number, for display.
    pub release: String,
    /// The oldest supported cluster version.
    pub oldest: u32,
    /// The newest supported cluster version.
    pub newest: u32,
}

impl Release {
    /// Describes this binary, optionally capping its supported cluster version at `newest`.
    pub fn this(newest: Option<u32>) -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            oldest: OLDEST_VERSION,
            newest: newest.map_or(NEWEST, |newest| newest.clamp(OLDEST_VERSION, NEWEST)),
        }
    }

    /// Describes release 0.1.0, which does not report itself.
    pub const fn unknown() -> Self {
        Self { release: String::new(), oldest: 1, newest: 1 }
    }

    /// True if the release supports the cluster version `version`.
    pub fn speaks(&self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for Release {
    fn default() -> Self {
        Self::unknown()
    }
}

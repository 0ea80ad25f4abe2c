//! The two released subsets of [`cluster::Capability`], and the checks that take them.

use crate::cluster::{self, ClusterState, VersionGate as _};

/// A feature of cluster version 2 or 3, which older releases do not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Commands with conditions on many keys.
    Transactions,
    /// Restoring a backup by replicating its data through the Raft log.
    Restores,
    /// Per-shard change logs for watches.
    Watch,
    /// Commands that remove many keys.
    DeleteRange,
    /// Point-in-time reads across all shards.
    Snapshots,
    /// Comparison of the replicas' state hashes.
    ConsistencyChecks,
    /// Range deletes whose result is the same on every replica, however many keys a command has.
    DeterministicDeletes,
    /// Shard splits that carry the source shard's clock (the time used for TTL checks) over to the
    /// new shards.
    SplitClock,
    /// Requests for a replica's clock reading, with which a shard counts its downtime.
    ClockSync,
    /// Concurrent snapshots and backups can share one write barrier (a brief pause of a shard's
    /// writes).
    SharedBarriers,
    /// Peer requests that verify a backup file or check the target of scheduled backups.
    BackupChecks,
    /// A node with a full disk notifies the leaders of its shards, which then reject puts.
    DiskFullNotices,
    /// Watch tokens of format 2, whose checksums detect a rollback of the data.
    TokenChecksums,
    /// Requests for the exact key counts of shards on other nodes.
    ExactCounts,
    /// Key groups, a split into fewer shards than configured, and published split settings.
    ShardLayouts,
    /// Touch, `keep_ttl`, patches, field tests, projections, delimiters and counts.
    Documents,
    /// Leases, and keys that are attached to them.
    Leases,
    /// Peer requests for a node's metrics history, status, settings and slow calls.
    NodeInspection,
    /// The running backup in the cluster state, and peer requests for its progress.
    BackupJobs,
}

impl Feature {
    /// Returns the cluster version that introduces the feature.
    pub const fn since(self) -> u32 {
        cluster::Capability::from_feature(self).since()
    }

    /// Returns the feature's name for use in messages.
    pub const fn name(self) -> &'static str {
        cluster::Capability::from_feature(self).name()
    }
}

/// A feature of cluster version 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Capability {
    /// Nodes exchange health reports, and a degraded node gives up its leaderships.
    NodeHealth,
    /// Maintenance mode, in which a node keeps its replicas but leads no group.
    Cordons,
    /// Conditions are charged to the work budget of their log entry.
    MeteredConditions,
    /// A split that has not finished can be cancelled, and nodes report their space for a split.
    SplitCancellation,
    /// Leases belong to one incarnation of a user, and count against that user's share.
    LeaseShares,
    /// Touches appear in the change log, and snapshots can export the keys that have changed.
    ContinuousBackup,
    /// The cluster keeps a replicated list of recent events.
    Events,
    /// The automatic split can be postponed, and every node knows its countdown.
    SplitPostponement,
    /// A cluster can be created in etcd mode, in which it serves the etcd v3 API.
    EtcdMode,
    /// Secondary indexes, ordered queries and membership tests.
    Indexes,
}

impl Capability {
    /// Returns the cluster version that introduces the capability.
    pub const fn since(self) -> u32 {
        cluster::Capability::from_released(self).since()
    }

    /// Returns the capability's name for use in messages.
    pub const fn name(self) -> &'static str {
        cluster::Capability::from_released(self).name()
    }
}

impl ClusterState {
    /// True if all nodes understand `feature`.
    pub fn allows(&self, feature: Feature) -> bool {
        self.has_capability(cluster::Capability::from_feature(feature))
    }

    /// True if all nodes understand `capability`.
    #[doc(hidden)]
    pub fn supports(&self, capability: Capability) -> bool {
        self.has_capability(cluster::Capability::from_released(capability))
    }
}

impl cluster::Capability {
    /// Converts a released feature.
    pub const fn from_feature(feature: Feature) -> Self {
        match feature {
            Feature::Transactions => Self::Transactions,
            Feature::Restores => Self::Restores,
            Feature::Watch => Self::Watch,
            Feature::DeleteRange => Self::DeleteRange,
            Feature::Snapshots => Self::Snapshots,
            Feature::ConsistencyChecks => Self::ConsistencyChecks,
            Feature::DeterministicDeletes => Self::DeterministicDeletes,
            Feature::SplitClock => Self::SplitClock,
            Feature::ClockSync => Self::ClockSync,
            Feature::SharedBarriers => Self::SharedBarriers,
            Feature::BackupChecks => Self::BackupChecks,
            Feature::DiskFullNotices => Self::DiskFullNotices,
            Feature::TokenChecksums => Self::TokenChecksums,
            Feature::ExactCounts => Self::ExactCounts,
            Feature::ShardLayouts => Self::ShardLayouts,
            Feature::Documents => Self::Documents,
            Feature::Leases => Self::Leases,
            Feature::NodeInspection => Self::NodeInspection,
            Feature::BackupJobs => Self::BackupJobs,
        }
    }

    /// Returns the released feature, if the capability belongs to cluster version 2 or 3.
    pub const fn to_feature(self) -> Option<Feature> {
        Some(match self {
            Self::Transactions => Feature::Transactions,
            Self::Restores => Feature::Restores,
            Self::Watch => Feature::Watch,
            Self::DeleteRange => Feature::DeleteRange,
            Self::Snapshots => Feature::Snapshots,
            Self::ConsistencyChecks => Feature::ConsistencyChecks,
            Self::DeterministicDeletes => Feature::DeterministicDeletes,
            Self::SplitClock => Feature::SplitClock,
            Self::ClockSync => Feature::ClockSync,
            Self::SharedBarriers => Feature::SharedBarriers,
            Self::BackupChecks => Feature::BackupChecks,
            Self::DiskFullNotices => Feature::DiskFullNotices,
            Self::TokenChecksums => Feature::TokenChecksums,
            Self::ExactCounts => Feature::ExactCounts,
            Self::ShardLayouts => Feature::ShardLayouts,
            Self::Documents => Feature::Documents,
            Self::Leases => Feature::Leases,
            Self::NodeInspection => Feature::NodeInspection,
            Self::BackupJobs => Feature::BackupJobs,
            _ => return None,
        })
    }

    /// Converts a released capability.
    pub const fn from_released(capability: Capability) -> Self {
        match capability {
            Capability::NodeHealth => Self::NodeHealth,
            Capability::Cordons => Self::Cordons,
            Capability::MeteredConditions => Self::MeteredConditions,
            Capability::SplitCancellation => Self::SplitCancellation,
            Capability::LeaseShares => Self::LeaseShares,
            Capability::ContinuousBackup => Self::ContinuousBackup,
            Capability::Events => Self::Events,
            Capability::SplitPostponement => Self::SplitPostponement,
            Capability::EtcdMode => Self::EtcdMode,
            Capability::Indexes => Self::Indexes,
        }
    }
}

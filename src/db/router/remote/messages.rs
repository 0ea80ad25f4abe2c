//! The read requests that nodes forward to each other, and their responses.

use std::time::Duration;

use kvstore_core::cluster::NodeName;
use kvstore_core::command::TxnId;
use kvstore_core::command::etcd::{EtcdOutcome, EtcdRead};
use kvstore_core::types::{Key, ShardId, Version};
use uuid::Uuid;

use super::{Decisions, EncounteredLock, Step};
use crate::raft::state::recent_txns::TxnIndexes;
use crate::router::index_statistics::IndexReport;
use crate::router::merge::ReadPage;
use crate::router::query::{PageLimits, Query};
use crate::shard::export::ExportPage;
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::shard::key_history::query::{VersionPage, VersionQuery};
use crate::shard::leases::{LeaseQuery, LeaseReport};
use crate::shard::tenant_reads::{QuotaQuery, QuotaReading};
use crate::shard::usage::{UsageQuery, UsageReport};
use crate::shard::{Freshness, ReadDocument, ViewInfo};
use crate::state_machine::Changes;
use crate::state_machine::etcd::KeyHistoryQuery;
use crate::state_machine::indexes::ShardCatalog;

/// A read of some shards, in the form that is sent to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadRequest {
    /// The documents under some keys.
    Documents(KeyBatch),
    /// A page of a range.
    Page {
        /// The range to read.
        query: Query,
        /// The maximum page size.
        limits: PageLimits,
    },
    /// Shard statistics.
    Figures,
    /// Shard statistics, with exact counts where possible.
    Counts,
    /// Change log entries.
    Changes {
        /// The first sequence number to return, at least 1. The read waits for that change. `None`
        /// requests only the next sequence number.
        from: Option<u64>,
        /// Maximum bytes to return. A single change may exceed it.
        bytes_max: usize,
    },
    /// Which of these cross-shard transactions the primary shard has committed.
    Decisions(Vec<TxnId>),
    /// Lease state.
    Leases(LeaseQuery),
    /// A page of the past versions of keys.
    Versions(VersionQuery),
    /// A read of a shard in etcd mode.
    Etcd(EtcdRead),
    /// The previous values that a large change of etcd mode stores separately.
    DetachedValues {
        /// The change's revision.
        revision: u64,
        /// The keys, of which the response may cover only the first.
        keys: Vec<Key>,
    },
    /// A page of a key's history, whose result is that of a read of etcd mode.
    KeyHistory(KeyHistoryQuery),
    /// The catalog of secondary indexes.
    Indexes,
    /// The size and use of the indexes with these ids.
    IndexStatistics(Vec<u64>),
    /// The sizes of folders.
    Usage(UsageQuery),
    /// The history policies and their sizes.
    HistoryStatus,
    /// The quotas, or the counters of tenants.
    Quotas(QuotaQuery),
    /// One step of the protocol that takes, reads and releases a snapshot.
    Snapshot {
        /// The snapshot id.
        id: Uuid,
        /// The protocol step to perform.
        step: Step,
    },
}

/// Keys to read, grouped by shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyBatch {
    /// The keys.
    pub keys: Vec<Key>,
    /// The positions in `keys` of each shard's keys.
    pub positions: Vec<(ShardId, Vec<usize>)>,
    /// Maximum total bytes of keys and values.
    pub bytes_max: usize,
}

impl KeyBatch {
    /// Returns the positions of the keys in `shards`, in the order in which a request encodes them.
    pub(in crate::router) fn positions_in(&self, shards: &[ShardId]) -> Vec<usize> {
        let asked = self.positions.iter().filter(|(shard, _)| shards.contains(shard));
        asked.flat_map(|(_, positions)| positions.iter().copied()).collect()
    }
}

/// A read request to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteRead<W> {
    pub request: W,
    /// The shards to read.
    pub shards: Vec<ShardId>,
    pub freshness: Freshness,
    /// The time remaining for the response.
    pub left: Duration,
}

/// A node's successful response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    pub result: ReadResult,
    /// The requested shards that the node does not serve.
    pub missing: Vec<UnservedShard>,
    /// Locks that the read encountered. Their transactions may have committed.
    pub locks: Vec<EncounteredLock>,
    /// The last cross-shard writes of each served shard, if the read must be atomic.
    pub txn_indexes: Vec<(ShardId, TxnIndexes)>,
}

impl ReadResponse {
    /// Returns an empty response.
    pub const fn empty() -> Self {
        Self {
            result: ReadResult::Taken(Vec::new()),
            missing: Vec::new(),
            locks: Vec::new(),
            txn_indexes: Vec::new(),
        }
    }
}

/// The results for the shards that are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadResult {
    /// The documents that exist, with the positions of their keys.
    Documents(Vec<(usize, ReadDocument)>),
    /// One page of a range, merged from the shards that the node serves.
    Page(ReadPage),
    /// Statistics per shard.
    Figures(Vec<ShardStatistics>),
    /// Statistics per shard, each marked as exact or estimated.
    Counts(Vec<CountedShard>),
    /// Change log entries per shard.
    Changes(Vec<ShardChanges>),
    /// Commit decisions per shard.
    Decisions(Vec<Decisions>),
    /// Lease state, merged from the shards that the node serves.
    Leases(LeaseReport),
    /// One page of past versions, merged from the shards that the node serves.
    Versions(VersionPage),
    /// One outcome per shard.
    Etcd(Vec<EtcdOutcome>),
    /// One index catalog per shard.
    Indexes(Vec<ShardCatalog>),
    /// The node's use of the requested indexes, and their sizes per shard.
    IndexStatistics(IndexReport),
    /// The sizes of folders in all served shards together.
    Usage(UsageReport),
    /// One history status per shard.
    HistoryStatus(Vec<HistoryStatus>),
    /// The merged quota state of the node's shards.
    Quotas(QuotaReading),
    /// Metadata of each shard's new point-in-time view. Empty if the snapshot step creates no
    /// views.
    Taken(Vec<(ShardId, ViewInfo)>),
    /// One export page per shard.
    Exported(Vec<ExportPage>),
}

/// Changes of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardChanges {
    pub(in crate::router) shard: ShardId,
    /// The sequence number of the next change, or 0 if the shard has no change log.
    pub(in crate::router) next: u64,
    /// The changes, or `None` if the first requested change is not retained.
    pub(in crate::router) changes: Option<Changes>,
}

/// A shard that a node does not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnservedShard {
    pub shard: ShardId,
    /// The shard's leader, if known.
    pub leader: Option<NodeName>,
}

/// Statistics of one shard, as reported by one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStatistics {
    /// The shard id.
    pub shard: ShardId,
    /// The latest key version that the shard has assigned.
    pub last_version: Version,
    /// Commands applied since the replica was opened.
    pub writes: u64,
    /// Reads served since the replica was opened. A page counts as one read.
    pub reads: u64,
    /// The number of keys that are visible to reads.
    pub keys: u64,
    /// Total bytes of the visible keys and their values.
    pub bytes: u64,
    /// The leader, or `None` if there is currently none or the shard is not replicated.
    pub leader: Option<NodeName>,
    /// The nodes that have a replica of the shard; empty if the shard is not replicated.
    pub replicas: Vec<NodeName>,
}

/// A shard's statistics, and whether its key and byte counts are exact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountedShard {
    pub statistics: ShardStatistics,
    pub is_exact: bool,
}

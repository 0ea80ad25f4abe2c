//! The size and use of secondary indexes.
//!
//! Followers serve queries too, and replicas move, so each node counts its own reads in memory. A
//! listing sends one request to every member, which returns those counts and the estimated sizes
//! of its replicas. No node is retried: a total that depends on an unreachable node is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::Freshness;
use super::remote::{ReadRequest, ReadResult, RemoteRead, decode_response};
use super::shard_map::ShardMap;
use super::validate_response::validate_response;
use crate::router::Indexes;
use crate::shard::ReadHandle;

/// How long a listing waits for a node, in addition to the round trip.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of counters above which a node discards those of dropped indexes.
const COUNTERS_MAX: usize = 256;

/// The size and use of an index in the whole cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexStatistics {
    /// The estimated size in the largest replica of each shard, if all shards responded.
    pub bytes: Option<u64>,
    /// The number of pages that were read from the index, if all nodes responded.
    pub reads: Option<u64>,
    /// The Unix time of the last read on a node that responded.
    pub last_read_ms: Option<u64>,
}

/// One node's reads of an index since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct IndexUse {
    pub(super) reads: u64,
    pub(super) last_read_ms: u64,
}

/// This node's use of each index, by id.
pub(super) type IndexUses = Mutex<BTreeMap<u64, IndexUse>>;

/// One node's statistics. The indexes are in the order of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexReport {
    pub(super) uses: Vec<IndexUse>,
    /// The bytes of each index in each of the node's replicas.
    pub(super) sizes: Vec<(ShardId, Vec<u64>)>,
}

impl Indexes<'_> {
    /// Counts a page that this node has read from the indexes `ids`.
    pub(super) fn count_index_reads(self, ids: &[u64], now: Timestamp) {
        if ids.is_empty() {
            return;
        }

        let mut uses = self.uses.lock();
        for id in ids {
            let used = uses.entry(*id).or_default();
            used.reads += 1;
            used.last_read_ms = now.as_millis();
        }

        if uses.len() > COUNTERS_MAX {
            let handles =
                self.router.shards().iter().filter_map(|shard| shard.read_handle(Freshness::Stale));
            let mut existing = BTreeSet::new();
            for catalog in handles.filter_map(|handle| handle.indexes()) {
                existing.extend(catalog.indexes.iter().map(|index| index.id));
            }
            uses.retain(|id, _| existing.contains(id));
        }
    }

    /// Returns this node's report about the indexes `ids`, without sizes.
    pub(super) fn index_uses(self, ids: &[u64]) -> IndexReport {
        let all = self.uses.lock();
        let uses = ids.iter().map(|id| all.get(id).copied().unwrap_or_default()).collect();
        IndexReport { uses, sizes: Vec::new() }
    }

    /// Returns this node's report about the indexes `ids`. May read from the disk.
    pub(super) fn local_index_report(
        self,
        ids: &[u64],
        handles: &[(ShardId, ReadHandle)],
    ) -> Result<IndexReport> {
        let sizes = handles.iter().map(|(shard, handle)| Ok((*shard, handle.index_sizes(ids)?)));
        Ok(IndexReport { sizes: sizes.collect::<Result<_>>()?, ..self.index_uses(ids) })
    }

    /// Returns the report of `node`, which may be this node, or `None` if the request fails.
    async fn index_report_of(
        self,
        node: &NodeName,
        request: &Arc<ReadRequest>,
        slices: ShardMap,
        deadline: Instant,
    ) -> Option<IndexReport> {
        let route = self.router.base_route();
        let shards: Vec<_> = slices.shards().collect();
        let freshness = Freshness::Stale;

        let response = if route.node_settings()?.node == *node {
            Box::pin(self.router.read_local(request, &shards, freshness, deadline)).await.ok()?
        } else {
            let left = deadline.saturating_duration_since(Instant::now());
            let read = RemoteRead { request: &**request, shards, freshness, left };
            let bytes = route.ask(node, read.encode(), left).ok()?.await.ok()?;
            let response = decode_response(&bytes)?.ok()?;
            validate_response(response, request, &read.shards, slices).ok()?
        };

        match response.result {
            ReadResult::IndexStatistics(report) => Some(report),
            _ => None,
        }
    }

    /// Collects the statistics of the indexes `ids` from the cluster's `members`.
    pub async fn index_statistics(
        self,
        ids: &[u64],
        members: &[NodeName],
        deadline: Instant,
    ) -> BTreeMap<u64, IndexStatistics> {
        if ids.is_empty() {
            return BTreeMap::new();
        }

        let timeout = NODE_TIMEOUT + self.router.base_route().round_trip_allowance();
        let deadline = deadline.min(Instant::now() + timeout);
        let request = Arc::new(ReadRequest::IndexStatistics(ids.to_vec()));

        loop {
            let slices = self.router.slices();
            let mut calls = Vec::with_capacity(members.len());
            for node in members {
                let report = self.index_report_of(node, &request, slices, deadline);
                calls.push(timeout_at(deadline, report));
            }
            let reports: Vec<_> = join_all(calls).await.into_iter().flatten().flatten().collect();

            if !self.router.is_outdated(slices) {
                let totals =
                    (0..ids.len()).map(|position| total(&reports, position, members.len(), slices));
                return ids.iter().copied().zip(totals).collect();
            }
        }
    }
}

/// Adds up the `reports` about the index at `position`, in a cluster of that many `nodes`.
fn total(
    reports: &[IndexReport],
    position: usize,
    nodes: usize,
    slices: ShardMap,
) -> IndexStatistics {
    let mut largest = BTreeMap::<ShardId, u64>::new();
    for (shard, sizes) in reports.iter().flat_map(|report| &report.sizes) {
        let bytes = largest.entry(*shard).or_default();
        *bytes = sizes[position].max(*bytes);
    }
    let add = |sum: u64, shard| Some(sum.saturating_add(*largest.get(&shard)?));

    let uses = reports.iter().map(|report| report.uses[position]);
    let reads = uses.clone().map(|it| it.reads).fold(0, u64::saturating_add);

    IndexStatistics {
        bytes: slices.shards().try_fold(0, add),
        reads: (reports.len() == nodes).then_some(reads),
        last_read_ms: uses.filter(|it| it.reads > 0).map(|it| it.last_read_ms).max(),
    }
}

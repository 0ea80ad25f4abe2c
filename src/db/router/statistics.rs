//! Collects the statistics of all shards, each from a local or remote replica.
//!
//! A shard's key and byte counts are exact if a quorum has confirmed that the replica is up to date,
//! and the replica has a valid count (`raft/state/count.rs`). Otherwise they are reported as
//! estimates instead of failing, because operators need statistics during an outage too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::{Instant, timeout_at};

use super::Router;
use super::remote::{CountedShard, ShardStatistics};
use super::shard_map::ShardMap;
use super::typed_read::Read;
use crate::raft::state::count::ScanPacer;
use crate::shard::{Freshness, ReadHandle};

/// Timeout for collecting shard statistics from nearby nodes.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request waits for exact counts before it returns estimates.
const COUNT_WAIT: Duration = Duration::from_millis(500);

/// The statistics of the shards that responded.
pub struct ClusterCounts {
    pub shards: Vec<CountedShard>,
    /// True if every shard responded with exact counts.
    pub is_exact: bool,
}

/// Gathers the shards' sizes and key counts.
#[derive(Clone, Copy)]
pub struct Statistics<'a> {
    pub(super) router: &'a Router,
    scan_pacer: &'a Arc<ScanPacer>,
}

impl<'a> Statistics<'a> {
    pub(super) const fn new(router: &'a Router, scan_pacer: &'a Arc<ScanPacer>) -> Self {
        Self { router, scan_pacer }
    }

    /// Returns each shard's statistics, in order, from a local or remote replica. Shards that no
    /// node serves within the timeout are omitted. Shards are numbered by their position in
    /// [`Self::shards`]. Key and byte counts are estimates, because this method starts no scan.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub async fn figures(self) -> Result<Vec<ShardStatistics>> {
        self.router.across_switches(|slices| self.estimates_in(slices)).await
    }

    async fn estimates_in(self, slices: ShardMap) -> Result<Vec<ShardStatistics>> {
        self.gather_statistics(slices, &Read::statistics(), |it| &mut it.shard).await
    }

    async fn counts_in(self, slices: ShardMap) -> Result<ClusterCounts> {
        let shards =
            self.gather_statistics(slices, &Read::counts(), |it| &mut it.statistics.shard).await?;

        let is_exact = shards.iter().filter(|it| it.is_exact).count() == slices.shards().count();
        Ok(ClusterCounts { shards, is_exact })
    }

    /// Runs `read` on all shards. Sorts the results, and renumbers their shard ids from 0.
    async fn gather_statistics<T>(
        self,
        slices: ShardMap,
        read: &Read<Vec<T>>,
        id_of: fn(&mut T) -> &mut ShardId,
    ) -> Result<Vec<T>> {
        let allowance = self.router.base_route().round_trip_allowance();
        let deadline = Instant::now() + STATISTICS_TIMEOUT + allowance;
        let shards = (slices, slices.shards().collect());
        let gathered = self.router.gather(read, shards, Freshness::Stale, deadline).await?;
        for shard in &gathered.left {
            tracing::warn!(%shard, "no node returned statistics for the shard");
        }
        let mut sorted = BTreeMap::new();
        for mut result in gathered.result.into_iter().flatten() {
            let id = id_of(&mut result);
            id.0 -= slices.first;
            sorted.insert(*id, result);
        }
        Ok(sorted.into_values().collect())
    }

    /// Brings the counts of local replicas up to date, waiting for at most [`COUNT_WAIT`]. Returns
    /// for each replica whether a quorum has confirmed that it has all acknowledged writes.
    pub(super) async fn refresh_counts(
        self,
        handles: &[(ShardId, ReadHandle)],
        deadline: Instant,
    ) -> Vec<bool> {
        let now = Instant::now();
        let until = now + COUNT_WAIT.min(deadline.saturating_duration_since(now) / 2);
        let refreshed = handles.iter().map(async |(id, handle)| {
            let Ok(shard) = self.router.shard_of_id(*id) else { return false };
            let barrier = timeout_at(until, shard.prepare(handle, Freshness::Linearizable)).await;
            // After a timeout the scan continues, and a later request gets its result.
            let _ = timeout_at(until, handle.count_documents(self.scan_pacer)).await;
            matches!(barrier, Ok(Ok(())))
        });
        join_all(refreshed).await
    }

    /// Returns the statistics of a local replica.
    pub(super) fn statistics_of(self, id: ShardId, handle: &ReadHandle) -> Result<CountedShard> {
        let status = self.router.shard_of_id(id)?.status()?;
        let count = handle.document_count();
        let statistics = ShardStatistics {
            shard: status.id,
            last_version: status.last_version,
            writes: status.writes,
            reads: status.reads,
            keys: count.keys,
            bytes: count.bytes,
            leader: status.group.leader,
            replicas: status.group.replicas.into_values().collect(),
        };
        Ok(CountedShard { statistics, is_exact: count.is_exact })
    }

    /// Like [`Self::figures`], but counts the keys of idle shards.
    pub async fn counts(self) -> Result<ClusterCounts> {
        self.router.across_switches(|slices| self.counts_in(slices)).await
    }
}

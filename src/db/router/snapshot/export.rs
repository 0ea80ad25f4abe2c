//! The reads of continuous backup: the ends of the change logs, and export pages of a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::Instant;

use super::{Snapshot, Snapshots, snapshot_gone_error};
use crate::raft::state::views::View;
use crate::router::Freshness;
use crate::router::offload::blocking;
use crate::router::remote::ReadResult;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::shard::export::{ExportPage, ExportRequest, export};

impl Snapshot {
    /// Returns the shards of the snapshot, in order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.slices.shards()
    }
}

impl Snapshots<'_> {
    /// Returns the sequence number of each shard's next change, or 0 for a shard without a change
    /// log. Does not pause writes.
    ///
    /// # Errors
    ///
    /// As [`Router::read_key`].
    pub async fn change_log_ends(self, deadline: Instant) -> Result<BTreeMap<ShardId, u64>> {
        let read = &Read::changes(None, 0);
        let gather = |slices: ShardMap| async move {
            let all = (slices, slices.shards().collect());
            self.router.gather(read, all, Freshness::Linearizable, deadline).await?.into_complete()
        };

        let ends = self.router.across_switches(gather).await?;
        Ok(ends.into_iter().flatten().map(|end| (end.shard, end.next)).collect())
    }

    /// Reads one export page from the view of `shard` in `snapshot`.
    ///
    /// # Errors
    ///
    /// As [`Router::read_key`]. SNAPSHOT_GONE if the view has expired.
    pub async fn export(
        self,
        snapshot: &Snapshot,
        shard: ShardId,
        request: ExportRequest,
        deadline: Instant,
    ) -> Result<ExportPage> {
        let read = Read::export(snapshot.id, request);
        let pages = self.read_views(&read, snapshot.slices, Some(shard), deadline).await;
        if self.router.raced_with_switch(snapshot.slices, &pages) {
            return Err(snapshot_gone_error());
        }
        pages?.into_iter().flatten().next().ok_or_else(snapshot_gone_error)
    }
}

/// Serves an export request from this node's `views`.
pub(super) async fn read_local(
    views: Vec<(ShardId, Arc<View>)>,
    request: &ExportRequest,
) -> Result<ReadResult> {
    let request = request.clone();
    let pages = move || views.iter().map(|(_, view)| export(view, &request)).collect();
    blocking(false, pages).await.map(ReadResult::Exported)
}

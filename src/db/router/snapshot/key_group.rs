//! Snapshots of a range within one key group. They need a view of one shard, and no write barrier.
//!
//! The view is a point in time unless a cross-shard transaction that locks keys in the range had
//! already committed on its primary shard. As for other reads (`txn/intents.rs`), the primary shard
//! is queried after the view was taken. If the transaction has committed, the view is discarded,
//! because the commit may have happened before or after it. After [`ATTEMPTS`] discarded views, a
//! snapshot of all shards is taken instead, which succeeds under any transaction load.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvstore_core::error::{Kind, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::KeyRange;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{BACKOFF_MAX, FIRST_BACKOFF, Snapshot, SnapshotGuard, Snapshots, new_id};
use crate::raft::state::views::View;
use crate::router::remote::EncounteredLock;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::router::{Freshness, PageLimits, Query};
use crate::state_machine::locks::locks_in;

/// Maximum number of views that one snapshot discards because of cross-shard transactions.
const ATTEMPTS: u32 = 3;

impl Snapshots<'_> {
    /// Takes a view of `shard`. Returns `None` if the view may lack a committed transaction. `late`
    /// is as in [`Self::committed`].
    async fn try_snapshot(
        self,
        (slices, shard): (ShardMap, ShardId),
        query: &Query,
        late: &mut BTreeSet<EncounteredLock>,
        deadline: Instant,
    ) -> Result<Option<Snapshot>> {
        let mut unclaimed = SnapshotGuard { router: self.router, id: Some(new_id()) };
        let view = unclaimed.take_view((slices, shard), deadline).await?;
        let id = unclaimed.id.expect("the snapshot is unclaimed");

        if !view.held.is_empty() {
            let locks = self.locks_in_view(id, (slices, shard), query, deadline).await?;
            if self.router.transactions().committed(slices, &locks, late, deadline).await?.is_some()
            {
                return Ok(None);
            }
            // Even an uncommitted transaction affects the view, because locked keys do not expire.
            let resolve = Read::resolve_intents(id, Vec::new());
            self.read_views(&resolve, slices, Some(shard), deadline).await?;
        }

        let ends = if view.next_change > 0 { vec![(shard, view.next_change)] } else { Vec::new() };
        let ends = self.router.watches().end_positions(slices, ends, deadline).await?;
        let positions = ends.into_iter().map(|end| (shard, end)).collect();
        unclaimed.id.take();
        Ok(Some(Snapshot { id, slices, positions }))
    }

    /// Returns the locks in the range of `query`, in the view of the snapshot `id`.
    async fn locks_in_view(
        self,
        id: Uuid,
        (slices, shard): (ShardMap, ShardId),
        query: &Query,
        deadline: Instant,
    ) -> Result<BTreeSet<EncounteredLock>> {
        let KeyRange { start, end } = query.range();
        let keys =
            Query::of_bounds(start.to_vec(), end.map(<[u8]>::to_vec), query.direction(), true);
        let read = Read::snapshot_page(id, keys, PageLimits { items: 1, bytes: 1 });
        let mut page =
            self.router.gather(&read, (slices, [shard].into()), Freshness::Stale, deadline).await?;
        let locks = std::mem::take(&mut page.locks);
        page.into_complete().map(|_| locks)
    }

    /// As [`Snapshots::snapshot`], but the snapshot is valid only for the range of `query`.
    pub async fn snapshot_for(self, query: &Query, deadline: Instant) -> Result<Snapshot> {
        self.router.sample_range(query);
        let mut discarded = 0;
        let mut backoff = FIRST_BACKOFF;
        let mut late = BTreeSet::new();
        while discarded < ATTEMPTS {
            let slices = self.router.slices();
            let Some(shard) = slices.shard_of_group(query.range()) else { break };
            match Box::pin(self.try_snapshot((slices, shard), query, &mut late, deadline)).await {
                Ok(Some(snapshot)) => return Ok(snapshot),
                Ok(None) => discarded += 1,
                Err(_) if self.router.is_outdated(slices) => continue,
                Err(error)
                    if error.kind() == Kind::Unavailable && Instant::now() + backoff < deadline => {
                }
                Err(error) => return Err(error),
            }

            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }

        Box::pin(self.snapshot(deadline)).await
    }
}

/// Returns the locks in `range`, in those `views` whose write intents have not been resolved.
pub(super) fn unresolved_locks(
    views: &[(ShardId, Arc<View>)],
    range: KeyRange<'_>,
) -> Result<Vec<EncounteredLock>> {
    let mut locks = Vec::new();
    for (shard, view) in views.iter().filter(|(_, view)| view.resolved_intents().is_none()) {
        locks.extend(EncounteredLock::all(*shard, locks_in(view.reader(), range)?));
    }
    Ok(locks)
}

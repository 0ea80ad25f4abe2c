//! A leader's steps in a snapshot of several shards: it pauses writes, and then takes its views.

use std::sync::Arc;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::Snapshots;
use crate::node::{Admission, pause_writes};
use crate::router::remote::{ReadRequest, ReadResponse, ReadResult, Step};
use crate::shard::{Freshness, ReadHandle, Shard, ViewInfo};

impl Snapshots<'_> {
    /// Raises a write barrier on those of `shards` that this node leads.
    pub(super) async fn pause_local_writes(
        self,
        id: Uuid,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<ReadResponse> {
        let mut answer = ReadResponse::empty();
        let mut routes = Vec::new();
        for shard in shards {
            let route = self.router.shard_of_id(*shard)?.route();
            if route.local_replica().is_some_and(|replica| replica.is_leader()) {
                routes.push(Arc::clone(route));
            } else {
                answer.missing.push(self.router.missing(*shard));
            }
        }

        let is_gate = matches!(shards, [only] if only.position() == 0);
        let admission = if is_gate { Admission::Wait } else { Admission::Reject };
        pause_writes(&routes, id, admission, deadline).await?;
        Ok(answer)
    }

    /// Returns false if this node cannot run the snapshot step in `request`. Pausing writes
    /// requires that this node leads `shard`, and taking a view during a pause requires that it
    /// holds the write barrier. Returns true for requests that are not snapshot steps.
    pub(in crate::router) fn may_serve(self, request: &ReadRequest, shard: ShardId) -> bool {
        let ReadRequest::Snapshot { id, step } = request else { return true };
        let Ok(route) = self.router.shard_of_id(shard).map(Shard::route) else { return false };
        match step {
            Step::Hold => route.local_replica().is_some_and(|replica| replica.is_leader()),
            Step::Take { held: true } => route.barrier().is_held_by(*id),
            _ => true,
        }
    }

    /// Takes a view of those of `shards` whose write barriers the snapshot `id` holds on this node,
    /// and releases the barriers.
    ///
    /// # Errors
    ///
    /// NO_QUORUM if a barrier has expired or this node has lost the leadership.
    pub(super) async fn take_paused_views(
        self,
        id: Uuid,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<ReadResponse> {
        let mut response = ReadResponse::empty();
        let mut views = Vec::new();
        for shard_id in shards {
            let shard = self.router.shard_of_id(*shard_id)?;
            match shard.read_handle(Freshness::Linearizable) {
                Some(handle) if shard.route().barrier().is_held_by(id) => {
                    views.push(take_view(shard, handle, id));
                }
                _ => response.missing.push(self.router.missing(*shard_id)),
            }
        }

        let taken = timeout_at(deadline, try_join_all(views)).await;
        self.enforce_memory_limit();

        let message = "a shard's leader could not confirm its snapshot with a quorum in time";
        let taken = taken.map_err(|_| Error::new(Reason::NoQuorum, message))??;
        response.result = ReadResult::Taken(taken);
        Ok(response)
    }
}

async fn take_view(shard: &Shard, handle: ReadHandle, id: Uuid) -> Result<(ShardId, ViewInfo)> {
    let read = handle.replica().begin_deferred_read().await?;
    let view = handle.keep_view(id)?;
    if !shard.route().barrier().release(id) {
        let message = "writes resumed before the shard's snapshot was taken";
        return Err(Error::new(Reason::NoQuorum, message));
    }

    handle.check_open(Freshness::Linearizable)?;
    handle.replica().confirm_deferred_read(read).await?;
    Ok((shard.id(), view))
}

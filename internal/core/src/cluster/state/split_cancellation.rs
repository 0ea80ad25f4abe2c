//! Cancels a split that is not complete.
//!
//! Until [`ClusterState::end_split`] commits, no client has used a child shard and the unsplit shard
//! has all data. Cancelling is therefore safe at any earlier time: it fences off the running attempt
//! and removes the child shards' replicas, which their nodes then erase.

use serde::{Deserialize, Serialize};

use super::{ClusterState, FORMAT_WHOLE, ReplicaNumber, Shard, TransitionError, refuse};
use crate::cluster::{Capability, Epoch, Placement, VersionGate as _};
use crate::types::ShardId;

/// The record of a cancelled split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SplitCancellation {
    /// An attempt number above those of all cancelled attempts.
    fence: u64,
    /// The highest replica number at the time. A later split uses higher numbers.
    last_replica: ReplicaNumber,
    reason: String,
}

#[doc(hidden)]
impl ClusterState {
    /// Cancels the split, and stops automatic splits. Returns false if no split is in progress.
    ///
    /// # Errors
    ///
    /// Fails if the split is complete, the cluster version is too old, or the cluster is in etcd
    /// mode.
    pub fn cancel_split(&mut self, reason: &str) -> Result<bool, TransitionError> {
        self.check_splittable()?;

        let configured = self.unsplit_id().0;
        let is_supported = self.has_capability(Capability::SplitCancellation);
        let Some(whole) = &mut self.whole else {
            return refuse(
                "the split is complete and cannot be undone; to change the layout, restore a backup into a new cluster",
            );
        };
        if !whole.is_splitting {
            return Ok(false);
        }
        if !is_supported {
            return refuse(format!(
                "cancelling a split needs cluster version {}; run `kvstore cluster upgrade`",
                Capability::SplitCancellation.since()
            ));
        }

        whole.is_splitting = false;
        whole.attempt += 1;
        self.split_cancellation = Some(SplitCancellation {
            fence: whole.attempt,
            last_replica: self.last_replica,
            reason: reason.to_owned(),
        });

        let placement = Placement::first(configured, self.placement.topology.clone());
        self.placement = Placement { epoch: Epoch(self.placement.epoch.0 + 1), ..placement };
        self.shards = vec![Shard::default(); configured as usize];
        self.format = FORMAT_WHOLE;
        self.key_groups = None;
        self.configured_shards = None;
        Ok(true)
    }

    /// Returns why the last split was cancelled, unless another split has begun since.
    pub fn split_cancellation(&self) -> Option<&str> {
        let cancellation = self.split_cancellation.as_ref().filter(|_| self.awaits_split())?;
        Some(&cancellation.reason)
    }

    /// Returns the number below which all split attempts are cancelled, or 0 if none is. It
    /// increases with each cancellation.
    pub fn split_fence(&self) -> u64 {
        self.split_cancellation.as_ref().map_or(0, |cancellation| cancellation.fence)
    }

    /// True if `replica` belongs to a child shard of a cancelled split.
    pub fn is_of_cancelled_split(&self, shard: ShardId, replica: ReplicaNumber) -> bool {
        shard.0 < self.unsplit_id().0
            && self.split_cancellation.as_ref().is_some_and(|it| replica <= it.last_replica)
    }
}

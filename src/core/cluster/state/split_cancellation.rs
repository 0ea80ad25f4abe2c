//! Cancels a resharding before its switch.
//!
//! Until [`ClusterState::end_split`] commits, no client has used a target and the sources have all
//! data. Cancelling is therefore safe at any earlier time: it fences off the running attempt and
//! removes the targets' replicas, which their nodes then erase.

use serde::{Deserialize, Serialize};

use super::{ClusterState, ReplicaNumber, TransitionError, refuse};
use crate::types::ShardId;

/// The record of a cancelled split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SplitCancellation {
    /// An attempt number above those of all cancelled attempts.
    fence: u64,
    /// The highest replica number when targets of generation 0 were last cancelled. A later split
    /// reuses their group ids with higher replica numbers.
    last_replica: ReplicaNumber,
    reason: String,
}

impl ClusterState {
    /// Cancels the split, and stops automatic splits. Returns false if no split is in progress.
    ///
    /// # Errors
    ///
    /// Fails if the split is complete, or the cluster is in etcd mode.
    pub fn cancel_split(&mut self, reason: &str) -> Result<bool, TransitionError> {
        self.check_splittable()?;

        if self.awaits_split() || self.resharding.cancelled {
            return Ok(false);
        }
        if !self.is_splitting() {
            return refuse(
                "the split is complete, so there is nothing to cancel; to change the shard count again, run `kvstore cluster split --shards N`",
            );
        }

        let last_replica = if self.resharding.finish().is_some() {
            self.placement.epoch.0 += 1;
            // Generation 0 may be serving, so its replicas must not count as cancelled.
            self.split_cancellation.as_ref().map_or(0, |earlier| earlier.last_replica)
        } else {
            self.remove_generation_0();
            self.last_replica
        };

        let fence = self.switch_number() + 1;
        self.raise_counter(fence);
        self.split_cancellation =
            Some(SplitCancellation { fence, last_replica, reason: reason.to_owned() });
        self.resharding.cancelled = true;
        self.update_format();
        Ok(true)
    }

    /// Returns why the last split was cancelled, unless another split has begun since.
    pub fn split_cancellation(&self) -> Option<&str> {
        let is_latest = self.awaits_split() || self.resharding.cancelled;
        let cancellation = self.split_cancellation.as_ref().filter(|_| is_latest)?;
        Some(&cancellation.reason)
    }

    /// Returns the number below which all split attempts are cancelled, or 0 if none is. It
    /// increases with each cancellation.
    pub fn split_fence(&self) -> u64 {
        self.split_cancellation.as_ref().map_or(0, |cancellation| cancellation.fence)
    }

    /// True if `replica` belongs to a target of a cancelled resharding. Generations above 0 count
    /// only until a later generation becomes current.
    pub fn is_of_cancelled_split(&self, shard: ShardId, replica: ReplicaNumber) -> bool {
        if shard.generation() > self.resharding.generation {
            return shard.generation() <= self.resharding.last_generation
                && self.shard(shard).is_none();
        }
        shard.0 < self.unsplit_id().0
            && self.split_cancellation.as_ref().is_some_and(|it| replica <= it.last_replica)
    }
}

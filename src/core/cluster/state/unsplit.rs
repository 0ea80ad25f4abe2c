//! The single shard with which a cluster starts, and its split into the configured shards.
//!
//! While a cluster has no more nodes than the replication factor, every node holds every key, so
//! more shards would only add messages. A new cluster therefore has one shard for all keys, which
//! is the only source of the first `resharding`.
//!
//! The configured shard count is part of the cluster's identity, and is the Raft group id of this
//! shard. The targets of generation 0 take the ids below it.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Settings, Shard};
use crate::cluster::{Epoch, JoiningNode, Placement, ShardLayout};

/// The shard that holds all keys until the cluster is split, with the progress of the split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsplitShard {
    /// The shard's actual replicas.
    pub shard: Shard,
    /// The shard's planned nodes, as a single-shard placement.
    pub placement: Placement,
    /// True once the targets of generation 0 have replicas and can receive rows.
    pub is_splitting: bool,
    /// The counter that numbers copy attempts, or 0 if there was none.
    pub attempt: u64,
}

impl ClusterState {
    /// Returns the state of a new cluster with these nodes and a single unsplit shard, which can
    /// later be split into `shards` shards.
    pub fn found_whole(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::empty(founders, shards, settings);
        state.update_placement();

        let placement = state.first_placement(1);
        let shard = state.create_replicas(&placement).remove(0);
        state.whole = Some(UnsplitShard { shard, placement, is_splitting: false, attempt: 0 });
        state.update_format();
        state
    }

    /// True if a resharding into `layout` uses the ids below the unsplit shard's id.
    pub(super) fn fits_generation_0(&self, layout: ShardLayout) -> bool {
        self.whole.is_some() && (2..=self.unsplit_id().0).contains(&layout.shards)
    }

    /// Creates the targets in generation 0.
    pub(super) fn create_generation_0(&mut self, layout: ShardLayout) {
        let configured = self.unsplit_id().0;
        if layout.shards != configured {
            self.reset_placement(layout.shards);
        }

        self.shards = self.create_replicas(&self.placement.clone());
        self.record_layout(configured, layout);
        self.whole.as_mut().expect("the source is the unsplit shard").is_splitting = true;
    }

    /// Reverts [`Self::create_generation_0`].
    pub(super) fn remove_generation_0(&mut self) {
        let configured = self.unsplit_id().0;
        self.reset_placement(configured);
        self.shards = vec![Shard::default(); configured as usize];
        self.record_layout(configured, ShardLayout::ungrouped(configured));
        self.whole.as_mut().expect("the source is the unsplit shard").is_splitting = false;
    }

    fn reset_placement(&mut self, shards: u32) {
        let placement = self.first_placement(shards);
        self.placement = Placement { epoch: Epoch(self.placement.epoch.0 + 1), ..placement };
    }
}

//! The single shard with which a cluster starts, and its split into the configured shards.
//!
//! While a cluster has no more nodes than the replication factor, every node holds every key, so
//! more shards would only add messages. A new cluster therefore has one shard for all keys, which
//! is split when the cluster has grown (`split_plan` decides when and how). Shards are never merged.
//!
//! | step | done by |
//! |---|---|
//! | `split_plan` creates the initial replicas of the child shards | the leader of the meta group, or an operator |
//! | [`ClusterState::claim_split`] assigns a number to an attempt to copy all rows | the leader of the unsplit shard |
//! | [`ClusterState::end_split`] removes the unsplit shard once the children have all rows | the leader of the unsplit shard |
//!
//! Starting a new copy attempt fences off all earlier attempts: [`ClusterState::end_split`] rejects
//! their attempt numbers. As soon as the new attempt has started, the unsplit shard can accept
//! writes again, because no outdated copy can complete the split. `node/controller/splitting`
//! performs the copy.

use serde::{Deserialize, Serialize};

use super::{ClusterState, FORMAT, FORMAT_WHOLE, Settings, Shard, TransitionError, refuse};
use crate::cluster::JoiningNode;
use crate::cluster::placement::Placement;

/// The shard that holds all keys until the cluster is split, with the progress of the split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsplitShard {
    /// The shard's actual replicas.
    pub shard: Shard,
    /// The shard's planned nodes, as a single-shard placement.
    pub placement: Placement,
    /// True once the child shards have replicas and can receive rows.
    pub is_splitting: bool,
    /// The sequence number of the latest attempt to copy data into the child shards, or 0 if there
    /// was none.
    pub attempt: u64,
}

impl ClusterState {
    /// Returns the state of a new cluster with these nodes and a single unsplit shard, which can
    /// later be split into `shards` shards.
    pub fn found_whole(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::empty(founders, shards, settings);
        state.update_placement();
        state.format = FORMAT_WHOLE;
        let placement = Placement::first(1, state.placement.topology.clone());
        let mut shard = Shard::default();
        for node in placement.shards[0].clone() {
            shard.voters.insert(state.next_replica(), node);
        }
        state.whole = Some(UnsplitShard { shard, placement, is_splitting: false, attempt: 0 });
        state
    }

    /// True if the unsplit shard's rows are being copied to the child shards.
    pub fn is_splitting(&self) -> bool {
        self.whole.as_ref().is_some_and(|whole| whole.is_splitting)
    }

    /// Starts a new attempt to copy the unsplit shard's rows, and returns its number.
    ///
    /// # Errors
    ///
    /// Fails if no split is in progress.
    pub fn claim_split(&mut self) -> Result<u64, TransitionError> {
        match self.whole.as_mut().filter(|whole| whole.is_splitting) {
            Some(whole) => {
                whole.attempt += 1;
                Ok(whole.attempt)
            }
            None => refuse("no shard is being split"),
        }
    }

    /// Reserves a range of 2^32 fencing tokens for an import, such as a restore, and returns the
    /// first token. Shard splits draw their attempt numbers from the same sequence. The range lies
    /// above the `newest` argument and all earlier split attempts, and below all later split
    /// attempts.
    ///
    /// # Errors
    ///
    /// Fails if a split is in progress.
    pub fn claim_copy(&mut self, newest: u64) -> Result<u64, TransitionError> {
        if self.is_splitting() {
            return refuse(
                "the cluster's initial shard is being split; retry when the split is complete",
            );
        }
        let newest = self.whole.as_ref().map_or(newest, |whole| whole.attempt.max(newest));
        let first = ((newest >> 32) + 1) << 32;
        if let Some(whole) = &mut self.whole {
            whole.attempt = first | u64::from(u32::MAX);
        }
        Ok(first)
    }

    /// Completes the split by removing the unsplit shard, after `attempt` has copied all its rows.
    ///
    /// # Errors
    ///
    /// Fails if a later attempt exists, or the split is already complete.
    pub fn end_split(&mut self, attempt: u64) -> Result<(), TransitionError> {
        if !self.whole.as_ref().is_some_and(|it| it.is_splitting && it.attempt == attempt) {
            return refuse(format!("split attempt {attempt} is not the current attempt"));
        }
        self.whole = None;
        if self.format == FORMAT_WHOLE {
            self.format = FORMAT;
        }
        Ok(())
    }
}

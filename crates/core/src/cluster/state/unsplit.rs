//! The one shard with which a cluster begins, and its split into the others.
//!
//! A cluster with no more nodes than replicas has every key on every node. More shards would only
//! cost more messages. So a new cluster has one shard for all keys. It is split when the cluster
//! gets more nodes than each shard has replicas. Shards are never merged.
//!
//! | step | done by |
//! |---|---|
//! | [`ClusterState::plan`] gives all other shards their first replicas | the leader of the meta group |
//! | [`ClusterState::claim_split`] numbers an attempt to copy all rows | the leader of the one shard |
//! | [`ClusterState::end_split`] ends the one shard: the others have all rows | the same |
//!
//! A claim ends all earlier attempts: their [`ClusterState::end_split`] is refused. So the one
//! shard may take writes again as soon as a new attempt was claimed. `node/controller/splitting`
//! has the copy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ClusterState, FORMAT, FORMAT_WHOLE, NodeName, Settings, Shard, TransitionError, refuse,
};
use crate::cluster::JoiningNode;
use crate::cluster::placement::Placement;

/// See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsplitShard {
    /// Its present place.
    pub shard: Shard,
    /// Its planned place: a placement of one shard.
    pub placement: Placement,
    /// True once the other shards have replicas, which get its rows.
    pub is_splitting: bool,
    /// The number of the last attempt to copy its rows; 0: there was none.
    pub attempt: u64,
}

impl ClusterState {
    /// Returns the state of a new cluster with these nodes, in which one shard has all keys. It can
    /// be split into `shards`.
    pub fn found_whole(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::empty(founders, shards, settings);
        state.place();
        state.format = FORMAT_WHOLE;
        let placement = Placement::first(1, state.placement.topology.clone());
        let mut shard = Shard::default();
        for node in placement.shards[0].clone() {
            shard.voters.insert(state.next_replica(), node);
        }
        state.whole = Some(UnsplitShard { shard, placement, is_splitting: false, attempt: 0 });
        state
    }

    /// True if the rows of the one shard are being copied to the others.
    pub fn is_splitting(&self) -> bool {
        self.whole.as_ref().is_some_and(|whole| whole.is_splitting)
    }

    /// Gives the other shards their first replicas if a split is due. All nodes that get some must
    /// be up. True if anything changed.
    pub(super) fn begin_split(&mut self, reached: &BTreeSet<NodeName>) -> bool {
        let replicas = self.settings.replication_factor as usize;
        let is_due = self.whole.is_some()
            && !self.is_splitting()
            && self.usable().count() > replicas
            && self.usable().all(|node| reached.contains(node));
        if let Some(whole) = self.whole.as_mut().filter(|_| is_due) {
            whole.is_splitting = true;
            self.settle_all();
        }
        is_due
    }

    /// Returns the number of a new attempt to copy the rows of the one shard.
    ///
    /// # Errors
    ///
    /// When no shard is being split.
    pub fn claim_split(&mut self) -> Result<u64, TransitionError> {
        match self.whole.as_mut().filter(|whole| whole.is_splitting) {
            Some(whole) => {
                whole.attempt += 1;
                Ok(whole.attempt)
            }
            None => refuse("no shard is being split"),
        }
    }

    /// Returns the first of 2^32 numbers for attempts to copy rows from outside. They are larger
    /// than `newest` and all that were given out for splits, and later splits have larger ones.
    ///
    /// # Errors
    ///
    /// When the one shard is being split.
    pub fn claim_copy(&mut self, newest: u64) -> Result<u64, TransitionError> {
        if self.is_splitting() {
            return refuse("the cluster's one shard is being split; try again when that is done");
        }
        let newest = self.whole.as_ref().map_or(newest, |whole| whole.attempt.max(newest));
        let first = ((newest >> 32) + 1) << 32;
        if let Some(whole) = &mut self.whole {
            whole.attempt = first | u64::from(u32::MAX);
        }
        Ok(first)
    }

    /// Ends the one shard. The others have all its rows, by the copy of `attempt`.
    ///
    /// # Errors
    ///
    /// When there was a later attempt, or the shard has ended.
    pub fn end_split(&mut self, attempt: u64) -> Result<(), TransitionError> {
        if !self.whole.as_ref().is_some_and(|it| it.is_splitting && it.attempt == attempt) {
            return refuse(format!(
                "the attempt {attempt} to split the shard was not the last one"
            ));
        }
        self.whole = None;
        self.format = FORMAT;
        Ok(())
    }
}

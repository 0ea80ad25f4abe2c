//! Resharding copies the **current layout** (the sources) into the **next layout** (the targets),
//! and then switches to it in one change of the cluster state. `node/controller` performs the copy.
//!
//! # Generations
//!
//! The targets take the group ids of a new generation, which is never reused. The exception is a
//! split of the initial shard into at most the configured count.
//! Its targets have generation 0, and are stored in [`ClusterState::shards`] from the start.
//!
//! # Fencing
//!
//! One counter numbers copy attempts, switches and restores, and [`ClusterState::end_split`] accepts
//! only its current value. Once the counter has passed the number with which a source was closed,
//! the source can therefore accept writes again, because no outdated copy can become current.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::switches::SwitchHistory;
use super::{
    ClusterState, JoiningNode, NodeName, Settings, Shard, SplitPreference, SplitRequest,
    TransitionError, UnknownFields, refuse,
};
use crate::cluster::{KeyGroups, OLDEST_VERSION, Placement, ShardGroups, ShardLayout, list};
use crate::types::GENERATION_STRIDE;

/// The last generation whose group ids are all below the meta group's id.
const GENERATION_MAX: u32 = u32::MAX / GENERATION_STRIDE - 1;

/// The low bits of the counter. A restore reserves all numbers that differ only in these bits.
const RESTORE_RANGE: u64 = (1 << 32) - 1;

/// The part of the cluster state that describes reshardings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Resharding {
    /// The generation of [`ClusterState::shards`].
    pub(super) generation: u32,
    /// The highest generation so far, including cancelled reshardings.
    pub(super) last_generation: u32,
    /// The fencing counter. The initial shard's record holds the counter while that shard exists.
    counter: u64,
    /// The sources of the last switch, to which a disaster recovery may fall back.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<ShardGroups>,
    /// The targets, unless they have generation 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<NextLayout>,
    /// The latest copy attempt of the running resharding.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<CopyAttempt>,
    /// The number of usable nodes when the current layout was chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<u32>,
    /// The number of usable nodes when the next layout was chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_nodes: Option<u32>,
    /// True if the last resharding was cancelled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) cancelled: bool,
    #[serde(skip_serializing_if = "SwitchHistory::is_empty")]
    pub(super) switches: SwitchHistory,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The targets of a running resharding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NextLayout {
    generation: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_groups: Option<KeyGroups>,
    pub(super) placement: Placement,
    pub(super) shards: Vec<Shard>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CopyAttempt {
    number: u64,
    coordinator: NodeName,
}

impl Resharding {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Forgets the running resharding, and returns its targets unless they have generation 0.
    pub(super) fn finish(&mut self) -> Option<NextLayout> {
        self.attempt = None;
        self.next_nodes = None;
        self.next.take()
    }
}

impl NextLayout {
    pub(super) fn groups(&self) -> ShardGroups {
        groups_of(self.generation, &self.shards, self.key_groups)
    }
}

fn groups_of(generation: u32, shards: &[Shard], key_groups: Option<KeyGroups>) -> ShardGroups {
    let shards = u32::try_from(shards.len()).expect("the shard count fits in a u32");
    ShardGroups::of_generation(generation, ShardLayout { shards, key_groups })
}

impl ClusterState {
    /// Returns the state of a new cluster whose data is already divided into `groups`, for example
    /// by a recovery. `groups` is not the initial shard.
    pub fn found_with_groups(
        founders: Vec<JoiningNode>,
        configured_shards: u32,
        groups: ShardGroups,
        settings: Settings,
    ) -> Self {
        let mut state = Self::found_split(founders, configured_shards, groups.layout, settings);
        if groups.generation() > 0 {
            state.resharding.generation = groups.generation();
            state.resharding.last_generation = groups.generation();
            state.version = state.version.max(OLDEST_VERSION);
            state.update_format();
        }
        assert_eq!(state.current_groups(), groups, "the ids start at a generation's first id");
        state
    }

    /// Returns the groups that serve clients.
    pub fn current_groups(&self) -> ShardGroups {
        match self.whole {
            Some(_) => ShardGroups::initial(self.unsplit_id().0),
            None => self.listed_groups(),
        }
    }

    /// Returns the targets of the running resharding.
    pub fn next_groups(&self) -> Option<ShardGroups> {
        match &self.whole {
            Some(whole) if whole.is_splitting => Some(self.listed_groups()),
            _ => self.resharding.next.as_ref().map(NextLayout::groups),
        }
    }

    /// Returns the sources of the last switch. If the state has no record of a switch, returns the
    /// initial shard, which may never have existed.
    pub fn previous_groups(&self) -> Option<ShardGroups> {
        let initial = ShardGroups::initial(self.unsplit_id().0);
        self.whole.is_none().then(|| self.resharding.previous.unwrap_or(initial))
    }

    /// Returns the current groups, unless the configured shard count implies them.
    pub fn custom_groups(&self) -> Option<ShardGroups> {
        self.custom_layout().map(|_| self.current_groups())
    }

    /// Returns the layout that an operator's request selects. See [`ClusterState::choose_layout`].
    ///
    /// # Errors
    ///
    /// Fails if the cluster cannot change to that layout. Always fails in etcd mode.
    pub fn requested_layout(
        &self,
        request: SplitRequest,
        own: SplitPreference,
    ) -> Result<ShardLayout, TransitionError> {
        self.check_splittable()?;
        self.choose_layout(request, own)
    }

    /// Makes `layout` the next layout, and creates the targets' replicas. Returns false if it is
    /// already the next layout, or if it is the current layout and no resharding runs.
    ///
    /// # Errors
    ///
    /// Fails if another resharding runs, the cluster cannot change to `layout`, or a node that may
    /// hold shards is not in `reached`.
    pub fn begin_resharding(
        &mut self,
        layout: ShardLayout,
        reached: &BTreeSet<NodeName>,
    ) -> Result<bool, TransitionError> {
        self.check_splittable()?;
        self.check_layout(layout)?;
        if self.is_splitting() || layout == self.current_groups().layout {
            return Ok(false);
        }
        self.check_nodes_for_resharding(reached)?;

        if self.fits_generation_0(layout) {
            self.create_generation_0(layout);
        } else {
            self.create_generation(layout)?;
        }

        self.resharding.next_nodes = Some(self.usable_nodes());
        self.resharding.cancelled = false;
        self.update_format();

        let targets = self.next_groups().expect("the resharding has begun");
        assert_eq!(targets.layout, layout, "the targets have the requested layout");
        assert_ne!(targets, self.current_groups(), "the targets are new groups");
        Ok(true)
    }

    /// Starts a copy attempt, and returns its number, which is above the counter and above
    /// `newest`, the highest number that a source has seen.
    ///
    /// # Errors
    ///
    /// Fails if no resharding runs.
    pub fn claim_attempt(
        &mut self,
        coordinator: &NodeName,
        newest: u64,
    ) -> Result<u64, TransitionError> {
        self.check_resharding_runs()?;
        if newest > self.switch_number() {
            // The number may belong to a restore, whose late steps must be fenced off too.
            self.raise_counter(newest | RESTORE_RANGE);
        }

        let number = self.claim_split()?;
        assert!(number > newest, "an attempt fences off every number that a source has seen");
        self.resharding.attempt = Some(CopyAttempt { number, coordinator: coordinator.clone() });
        Ok(number)
    }

    /// Returns the number and the coordinator of the running resharding's latest attempt.
    pub fn copy_attempt(&self) -> Option<(u64, &NodeName)> {
        self.resharding.attempt.as_ref().map(|attempt| (attempt.number, &attempt.coordinator))
    }

    /// Makes a switch with `number` impossible, and returns the counter, which is above `number`.
    /// The copy attempt stays valid. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if no resharding runs.
    pub fn fence_switch(&mut self, number: u64) -> Result<u64, TransitionError> {
        self.check_resharding_runs()?;
        self.raise_counter(number + 1);
        assert!(self.switch_number() > number, "a fenced number can no longer switch");
        Ok(self.switch_number())
    }

    /// Returns the fencing counter. It never decreases, except that cluster versions below 5
    /// dropped it together with the initial shard.
    pub fn switch_number(&self) -> u64 {
        let stored = self.whole.as_ref().map_or(self.resharding.counter, |whole| whole.attempt);
        stored.max(self.split_fence())
    }

    /// Returns the number of usable nodes when the current layout was chosen. `None` if the cluster
    /// was created with this layout, or was split below cluster version 5.
    pub fn nodes_at_resharding(&self) -> Option<u32> {
        self.resharding.nodes
    }

    /// Returns the number of nodes that may hold shards.
    pub fn usable_nodes(&self) -> u32 {
        u32::try_from(self.usable().count()).expect("the node count fits in a u32")
    }

    /// True if a resharding runs.
    pub fn is_splitting(&self) -> bool {
        self.next_groups().is_some()
    }

    /// Starts a new attempt to copy the sources' rows, and returns its number.
    ///
    /// # Errors
    ///
    /// Fails if no resharding runs.
    pub fn claim_split(&mut self) -> Result<u64, TransitionError> {
        let number = self.fence_switch(self.switch_number())?;
        self.resharding.attempt = None;
        Ok(number)
    }

    /// Reserves a range of 2^32 fencing tokens for an import, such as a restore, and returns the
    /// first token. Reshardings draw their attempt numbers from the same sequence. The range lies
    /// above the `newest` argument and all earlier attempts, and below all later attempts.
    ///
    /// # Errors
    ///
    /// Fails if a resharding runs.
    pub fn claim_copy(&mut self, newest: u64) -> Result<u64, TransitionError> {
        if self.is_splitting() {
            return refuse("the cluster is being split; retry when the split is complete");
        }
        let first = (self.switch_number().max(newest) | RESTORE_RANGE) + 1;
        self.raise_counter(first | RESTORE_RANGE);
        Ok(first)
    }

    /// Switches to the next layout and removes the sources, which were closed with the number
    /// `attempt`.
    ///
    /// # Errors
    ///
    /// Fails if that number has been fenced off, or no resharding runs.
    pub fn end_split(&mut self, attempt: u64) -> Result<(), TransitionError> {
        if !self.is_splitting() || attempt != self.switch_number() {
            return refuse(format!("split attempt {attempt} is not the current attempt"));
        }

        let targets = self.next_groups();
        self.resharding.previous = Some(self.current_groups()).filter(|it| !it.is_initial());
        self.resharding.switches = SwitchHistory::default();

        // The counter moves out of the initial shard's record.
        self.whole = None;
        self.raise_counter(attempt);

        self.resharding.nodes = self.resharding.next_nodes;
        if let Some(next) = self.resharding.finish() {
            let configured = self.unsplit_id().0;
            let layout = next.groups().layout;
            self.resharding.generation = next.generation;
            self.placement.shards = next.placement.shards;
            self.shards = next.shards;
            self.record_layout(configured, layout);
        }

        self.placement.epoch.0 += 1;
        self.forget_retired_checks();
        self.replace_split_postponement(0);
        self.update_format();

        assert_eq!(Some(self.current_groups()), targets, "the targets serve after the switch");
        assert!(!self.is_splitting(), "a switch ends the resharding");
        assert!(self.switch_number() >= attempt, "the fencing counter survives the switch");
        Ok(())
    }

    /// Returns the groups that [`Self::shards`] and [`Self::placement`] describe.
    pub(super) fn listed_groups(&self) -> ShardGroups {
        groups_of(self.resharding.generation, &self.shards, self.key_groups)
    }

    /// Raises the fencing counter to at least `number`.
    pub(super) fn raise_counter(&mut self, number: u64) {
        let number = number.max(self.switch_number());
        if let Some(whole) = &mut self.whole {
            whole.attempt = number;
        } else {
            self.resharding.counter = number;
        }
    }

    fn check_resharding_runs(&self) -> Result<(), TransitionError> {
        if self.is_splitting() { Ok(()) } else { refuse("no shard is being split") }
    }

    fn check_nodes_for_resharding(
        &self,
        reached: &BTreeSet<NodeName>,
    ) -> Result<(), TransitionError> {
        if self.members.len() == 1 && self.whole.is_some() {
            return refuse(
                "a standalone node cannot be split; add nodes first, or create the node with kvstore.hash-ring.split-at-start: true",
            );
        }
        if self.usable_nodes() == 0 {
            return refuse("no node may hold shards; add a node whose weight is above 0");
        }

        let down = self.missing_for_split(reached);
        if !down.is_empty() {
            return refuse(format!(
                "a split needs all nodes, but cannot reach {}; start or remove the unreachable nodes",
                list(down)
            ));
        }
        Ok(())
    }

    /// Creates the targets in a new generation.
    fn create_generation(&mut self, layout: ShardLayout) -> Result<(), TransitionError> {
        let generation = self.resharding.last_generation + 1;
        if generation > GENERATION_MAX {
            return refuse(format!(
                "a cluster can be resharded at most {GENERATION_MAX} times; restore a backup into a new cluster"
            ));
        }

        let placement = self.first_placement(layout.shards);
        let shards = self.create_replicas(&placement);
        assert_eq!(shards.len(), layout.shards as usize, "each target has replicas");
        assert!(generation > self.resharding.generation, "a generation is never reused");
        self.resharding.last_generation = generation;
        self.resharding.next = Some(NextLayout {
            generation,
            key_groups: layout.key_groups,
            placement,
            shards,
            unknown: UnknownFields::new(),
        });
        self.placement.epoch.0 += 1;

        // A late retry of the previous switch would otherwise switch to these empty targets.
        self.raise_counter(self.switch_number() + 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests;

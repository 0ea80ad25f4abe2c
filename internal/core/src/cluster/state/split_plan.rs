//! Decides whether the initial shard may be split, and into which [`ShardLayout`].
//!
//! The configured shard count is part of the cluster's identity, and is the Raft group id of the
//! unsplit shard. The child shards take the ids below it, so a split can create any number of
//! shards up to the configured count, but not more.
//!
//! Each node publishes its split settings in the state, so that the outcome does not depend on
//! which node leads the meta group. One node that is set to `manual` prevents the automatic split,
//! and contradicting key group rules prevent any split.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ClusterState, FORMAT_CUSTOM_LAYOUT, JoiningNode, NodeName, Settings, TransitionError, refuse,
};
use crate::cluster::{
    Capability, Epoch, KeyGroups, Placement, ShardLayout, VersionGate as _, describe_key_groups,
    list,
};
use crate::types::ShardId;

/// A node's settings for the split.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitPreference {
    /// True if only an operator may start the split.
    pub manual: bool,
    /// The configured key group rule. A node without a rule accepts any rule.
    pub key_groups: Option<KeyGroups>,
}

/// An operator's choices for the split. `None` selects the configured value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SplitRequest {
    /// The number of shards.
    pub shards: Option<u32>,
    /// The key group rule.
    pub key_groups: Option<KeyGroups>,
}

#[doc(hidden)]
impl ClusterState {
    /// Returns the state of a new cluster that is split into `layout` from the start. A custom
    /// layout fixes the cluster version, so that an initial member with an older release is
    /// rejected.
    pub fn found_split(
        founders: Vec<JoiningNode>,
        configured_shards: u32,
        layout: ShardLayout,
        settings: Settings,
    ) -> Self {
        let mut state = Self::found(founders, layout.shards, settings);
        state.record_layout(configured_shards, layout);
        state
    }

    /// The key group rule, or `None` if whole keys are hashed or the cluster is not split yet.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.key_groups.filter(|_| self.whole.is_none())
    }

    /// The layout of the child shards. It is final once the split is complete.
    pub fn layout(&self) -> ShardLayout {
        let shards = u32::try_from(self.shards.len()).expect("the shard count fits in a u32");
        ShardLayout { shards, key_groups: self.key_groups }
    }

    /// The layout of a split cluster, if it has key groups or fewer shards than configured.
    pub fn custom_layout(&self) -> Option<ShardLayout> {
        (self.whole.is_none() && self.format == FORMAT_CUSTOM_LAYOUT).then(|| self.layout())
    }

    /// The id of the unsplit shard, which equals the configured shard count.
    pub fn unsplit_id(&self) -> ShardId {
        ShardId(self.configured_shards.unwrap_or_else(|| self.layout().shards))
    }

    /// True if the split has not begun, and may still begin.
    pub fn awaits_split(&self) -> bool {
        self.whole.is_some() && !self.is_splitting() && !self.is_etcd_mode()
    }

    /// True if the split has not begun, and more nodes may hold shards than a shard has replicas.
    /// Draining, leaving and lost nodes do not count.
    pub fn has_outgrown_one_shard(&self) -> bool {
        self.awaits_split() && self.usable().count() > self.settings.replication_factor as usize
    }

    /// True if [`Self::publish_split_preference`] would change the state.
    pub fn lacks_split_preference(&self, node: &NodeName, preference: SplitPreference) -> bool {
        self.awaits_split()
            && self.has_capability(Capability::ShardLayouts)
            && self.members.contains_key(node)
            && self.split_preferences.get(node).copied().unwrap_or_default() != preference
    }

    /// Records the split settings of `node`.
    pub fn publish_split_preference(&mut self, node: &NodeName, preference: SplitPreference) {
        if self.lacks_split_preference(node, preference) {
            self.split_preferences.insert(node.clone(), preference);
            self.split_preferences.retain(|_, it| *it != SplitPreference::default());
        }
    }

    /// True if a node is set to `manual` or a split was cancelled, so that only an operator can
    /// start the split.
    pub fn splits_only_on_request(&self, own: SplitPreference) -> bool {
        self.split_cancellation().is_some() || self.preferences(own).any(|(_, it)| it.manual)
    }

    /// Returns the nodes that a split needs, but that are not in `reached`.
    pub fn missing_for_split(&self, reached: &BTreeSet<NodeName>) -> Vec<&NodeName> {
        self.usable().filter(|node| !reached.contains(*node)).collect()
    }

    /// Returns the layout of an automatic split. `own` holds the calling node's settings, which may
    /// not be published yet.
    ///
    /// # Errors
    ///
    /// Explains why the cluster does not split automatically.
    pub fn automatic_layout(&self, own: SplitPreference) -> Result<ShardLayout, TransitionError> {
        if let Some(reason) = self.split_cancellation() {
            return refuse(format!(
                "the last split was cancelled ({reason}); to split again, run `kvstore cluster split`"
            ));
        }
        if let Some((node, _)) = self.preferences(own).find(|(_, it)| it.manual) {
            return refuse(format!(
                "{node} has kvstore.hash-ring.split: manual; to use all nodes, run `kvstore cluster split`"
            ));
        }
        self.choose_layout(SplitRequest::default(), own)
    }

    /// Begins the split if the cluster has outgrown its initial shard, the settings allow it, and
    /// all nodes that may hold shards are in `reached`. Returns true if the state changed.
    pub fn split_automatically(
        &mut self,
        own: SplitPreference,
        reached: &BTreeSet<NodeName>,
    ) -> bool {
        self.has_outgrown_one_shard()
            && self.automatic_layout(own).and_then(|it| self.begin_split(it, reached)).is_ok()
    }

    /// Begins the split at an operator's request, and returns its layout. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the request contradicts the settings or an earlier split, needs a newer cluster
    /// version, or a node that may hold shards is not in `reached`. Always fails in etcd mode.
    pub fn split_on_request(
        &mut self,
        request: SplitRequest,
        own: SplitPreference,
        reached: &BTreeSet<NodeName>,
    ) -> Result<ShardLayout, TransitionError> {
        self.check_splittable()?;
        if !self.awaits_split() {
            let layout = self.layout();
            let is_same = request.shards.is_none_or(|shards| shards == layout.shards)
                && request.key_groups.is_none_or(|rule| Some(rule) == layout.key_groups);
            if is_same {
                return Ok(layout);
            }
            return refuse(format!(
                "the cluster's layout is already fixed at {layout}; to change it, restore a backup into a new cluster"
            ));
        }

        let layout = self.choose_layout(request, own)?;
        if self.members.len() == 1 {
            return refuse(
                "a standalone node cannot be split; add nodes first, or create the node with kvstore.hash-ring.split-at-start: true",
            );
        }
        self.begin_split(layout, reached).map(|()| layout)
    }

    /// Returns all known split settings, each with its node's name for messages.
    fn preferences(&self, own: SplitPreference) -> impl Iterator<Item = (String, SplitPreference)> {
        let published =
            self.split_preferences.iter().map(|(node, it)| (format!("node {node}"), *it));
        published.chain([("this node".to_owned(), own)])
    }

    /// Returns the layout that `request` selects, given the nodes' settings.
    ///
    /// # Errors
    ///
    /// Fails if the request contradicts the settings, or needs a newer cluster version.
    pub fn choose_layout(
        &self,
        request: SplitRequest,
        own: SplitPreference,
    ) -> Result<ShardLayout, TransitionError> {
        let configured = self.unsplit_id().0;
        if let Some(shards) = request.shards.filter(|it| !(2..=configured).contains(it)) {
            return refuse(format!(
                "the shard count is {shards}, but must be 2 to {configured}, the value of kvstore.hash-ring.shards with which the cluster was created; for more shards, restore a backup into a new cluster with a higher value"
            ));
        }

        let requested = request.key_groups.map(|rule| ("the request".to_owned(), rule));
        let rules = self.preferences(own).filter_map(|(node, it)| Some((node, it.key_groups?)));
        let mut rules = requested.into_iter().chain(rules);
        let first = rules.next();
        if let Some((source, rule)) = &first
            && let Some((node, other)) = rules.find(|(_, other)| other != rule)
        {
            return refuse(format!(
                "{source} specifies {}, but {node} is configured for {}; use the same kvstore.hash-ring.key-group-segments and key-group-delimiter everywhere",
                describe_key_groups(Some(*rule)),
                describe_key_groups(Some(other))
            ));
        }

        let shards = request.shards.unwrap_or(configured);
        let layout = ShardLayout { shards, key_groups: first.map(|(_, rule)| rule) };
        if layout != ShardLayout::ungrouped(configured)
            && !self.has_capability(Capability::ShardLayouts)
        {
            return refuse(format!(
                "a split into {layout} needs cluster version {}; run `kvstore cluster upgrade` to find nodes with an older release",
                Capability::ShardLayouts.since()
            ));
        }
        Ok(layout)
    }

    /// Fixes the layout, and creates the initial replicas of the child shards.
    fn begin_split(
        &mut self,
        layout: ShardLayout,
        reached: &BTreeSet<NodeName>,
    ) -> Result<(), TransitionError> {
        let down = self.missing_for_split(reached);
        if !down.is_empty() {
            return refuse(format!(
                "a split needs all nodes, but cannot reach {}; start or remove the unreachable nodes",
                list(down)
            ));
        }

        let configured = self.unsplit_id().0;
        if layout.shards != configured {
            self.shards.truncate(layout.shards as usize);
            let placement = Placement::first(layout.shards, self.placement.topology.clone());
            self.placement = Placement { epoch: Epoch(self.placement.epoch.0 + 1), ..placement };
        }

        self.record_layout(configured, layout);
        self.split_preferences.clear();
        if let Some(whole) = &mut self.whole {
            whole.is_splitting = true;
        }
        self.create_initial_replicas();
        Ok(())
    }

    fn record_layout(&mut self, configured: u32, layout: ShardLayout) {
        if layout != ShardLayout::ungrouped(configured) {
            self.format = FORMAT_CUSTOM_LAYOUT;
            self.version = self.version.max(Capability::ShardLayouts.since());
            self.key_groups = layout.key_groups;
            self.configured_shards = (configured != layout.shards).then_some(configured);
        }
    }
}

#[cfg(test)]
mod tests;

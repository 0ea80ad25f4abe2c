//! Decides whether the cluster may be resharded, and into which [`ShardLayout`].
//!
//! Each node publishes its split settings in the state, so that the outcome does not depend on
//! which node leads the meta group. One node that is set to `manual` prevents the automatic split,
//! and contradicting key group rules prevent any split of a single shard.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterState, JoiningNode, NodeName, Settings, TransitionError, refuse};
use crate::cluster::{KeyGroups, OLDEST_VERSION, ShardLayout, describe_key_groups};
use crate::types::{SHARDS_MAX, ShardId};

/// A node's settings for the split.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitPreference {
    /// True if only an operator may start the split.
    pub manual: bool,
    /// The configured key group rule. A node without a rule accepts any rule.
    pub key_groups: Option<KeyGroups>,
}

/// An operator's choices for the split. `None` selects the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SplitRequest {
    /// The number of shards.
    pub shards: Option<u32>,
    /// The key group rule.
    pub key_groups: Option<KeyGroups>,
}

impl ClusterState {
    /// Returns the state of a new cluster that is split into `layout` from the start.
    pub fn found_split(
        founders: Vec<JoiningNode>,
        configured_shards: u32,
        layout: ShardLayout,
        settings: Settings,
    ) -> Self {
        let mut state = Self::found(founders, layout.shards, settings);
        state.record_layout(configured_shards, layout);
        if state.custom_layout().is_some() {
            state.version = state.version.max(OLDEST_VERSION);
        }
        state.update_format();
        state
    }

    /// The key group rule, or `None` if whole keys are hashed or the cluster is not split yet.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.key_groups.filter(|_| self.whole.is_none())
    }

    /// The next layout during a resharding, and otherwise the current layout. An unsplit cluster
    /// returns the configured layout.
    pub fn layout(&self) -> ShardLayout {
        self.next_groups().unwrap_or_else(|| self.listed_groups()).layout
    }

    /// The current layout of a split cluster, if it has key groups, another shard count than
    /// configured, or a generation above 0.
    pub fn custom_layout(&self) -> Option<ShardLayout> {
        let current = self.current_groups();
        let configured = ShardLayout::ungrouped(self.unsplit_id().0);
        let is_custom = current.generation() > 0 || current.layout != configured;
        (self.whole.is_none() && is_custom).then_some(current.layout)
    }

    /// The id of the unsplit shard, which equals the configured shard count.
    pub fn unsplit_id(&self) -> ShardId {
        ShardId(self.configured_shards.unwrap_or_else(|| self.listed_groups().layout.shards))
    }

    /// True if the first split has not begun, and may still begin.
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
        !self.is_etcd_mode()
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
            && self.automatic_layout(own).and_then(|it| self.begin_resharding(it, reached))
                == Ok(true)
    }

    /// Begins a resharding at an operator's request, and returns its layout. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the request contradicts the settings or a running split, or a node that may hold
    /// shards is not in `reached`. Always fails in etcd mode.
    pub fn split_on_request(
        &mut self,
        request: SplitRequest,
        own: SplitPreference,
        reached: &BTreeSet<NodeName>,
    ) -> Result<ShardLayout, TransitionError> {
        let layout = self.requested_layout(request, own)?;
        self.begin_resharding(layout, reached)?;
        Ok(layout)
    }

    /// Returns all known split settings, each with its node's name for messages.
    fn preferences(&self, own: SplitPreference) -> impl Iterator<Item = (String, SplitPreference)> {
        let published =
            self.split_preferences.iter().map(|(node, it)| (format!("node {node}"), *it));
        published.chain([("this node".to_owned(), own)])
    }

    /// Returns the layout that `request` selects, given the nodes' settings. The default count is
    /// that of [`Self::layout`], and the default rule is the configured or else the current rule.
    ///
    /// # Errors
    ///
    /// Fails if the request contradicts the settings or a running resharding.
    pub fn choose_layout(
        &self,
        request: SplitRequest,
        own: SplitPreference,
    ) -> Result<ShardLayout, TransitionError> {
        let default = self.layout();
        let shards = request.shards.unwrap_or(default.shards);

        // The nodes' rules matter only when a single shard is divided or gets a new rule.
        let chooses_rule = !self.is_splitting()
            && self.current_groups().layout.shards == 1
            && (shards > 1 || request.key_groups.is_some());
        let rule = if chooses_rule { self.agreed_rule(request, own)? } else { request.key_groups };

        let layout = ShardLayout { shards, key_groups: rule.or(default.key_groups) };
        self.check_layout(layout)?;
        Ok(layout)
    }

    /// Returns the key group rule that the request or a node specifies, unless they disagree.
    fn agreed_rule(
        &self,
        request: SplitRequest,
        own: SplitPreference,
    ) -> Result<Option<KeyGroups>, TransitionError> {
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
        Ok(first.map(|(_, rule)| rule))
    }

    /// Checks that the cluster has `layout`, is changing to it, or can change to it.
    pub(super) fn check_layout(&self, layout: ShardLayout) -> Result<(), TransitionError> {
        if !(1..=SHARDS_MAX).contains(&layout.shards) {
            return refuse(format!(
                "the shard count is {}, but must be 1 to {SHARDS_MAX}",
                layout.shards
            ));
        }

        let current = self.current_groups().layout;
        match self.next_groups() {
            Some(next) if next.layout == layout => return Ok(()),
            Some(next) => {
                return refuse(format!(
                    "a split into {} is in progress; wait for it to finish, or run `kvstore cluster split --cancel`",
                    next.layout
                ));
            }
            None if current == layout => return Ok(()),
            None => {}
        }

        if current.shards > 1 && layout.key_groups != current.key_groups {
            return refuse(format!(
                "the cluster has {current}, and key groups can change only while it has one shard; run `kvstore cluster split --shards 1` first"
            ));
        }

        Ok(())
    }

    /// Records that [`Self::shards`] has `layout`.
    pub(super) fn record_layout(&mut self, configured: u32, layout: ShardLayout) {
        self.key_groups = layout.key_groups;
        self.configured_shards = (configured != layout.shards).then_some(configured);
    }
}

#[cfg(test)]
mod tests;

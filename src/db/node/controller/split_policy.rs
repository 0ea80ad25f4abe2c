//! A node's settings for automatic splits, and the log messages that announce a split.

use std::time::Duration;

use kvstore_core::cluster::{ClusterState, SplitPreference, describe_key_groups};

use super::shard_count::{AdaptivePolicy, SplitProposal};
use crate::node::Node;

/// A node's settings for automatic splits. The default splits once, into the configured count, as
/// soon as the cluster has more nodes than replicas.
#[derive(Debug, Clone, Copy, Default)]
pub struct SplitPolicy {
    /// The settings that the node publishes in the cluster state.
    pub preference: SplitPreference,
    /// `kvstore.hash-ring.split-after`.
    pub grace_period: Duration,
    /// True if the configuration lists more initial members than replicas.
    pub starts_large: bool,
    /// If set, size and load decide.
    pub adaptive: Option<AdaptivePolicy>,
}

impl SplitPolicy {
    /// Returns the grace period.
    pub fn delay(self, state: &ClusterState) -> Duration {
        if self.splits_immediately(state) { Duration::ZERO } else { self.grace_period }
    }

    /// True if the cluster was created with more nodes than replicas, so that no node is a replacement.
    pub(super) fn splits_immediately(self, state: &ClusterState) -> bool {
        self.starts_large && state.revision == 0 && state.awaits_split()
    }

    /// Returns the first split, if these settings call for it whatever the size and the load.
    pub(super) fn proposal_for_node_count(self, state: &ClusterState) -> Option<SplitProposal> {
        let shards = match self.adaptive {
            _ if !state.has_outgrown_one_shard() => return None,
            Some(it) if !it.has_explicit_trigger && !self.splits_immediately(state) => return None,
            Some(it) if !it.has_explicit_count => state.usable_nodes(),
            _ => state.unsplit_id().0,
        };
        Some(SplitProposal::for_node_count(state, shards, self.delay(state)))
    }
}

/// Publishes this node's split settings, and logs what they mean for the cluster. Runs on every
/// node, so that the announcement also appears in the log of the node that has just joined.
#[derive(Default)]
pub(super) struct SplitAnnouncer {
    /// The last notice, with the first group of the layout that it was about.
    notice: Option<(u32, String)>,
    conflict: Option<String>,
}

impl SplitAnnouncer {
    pub(super) async fn update(&mut self, node: &Node) {
        let Some(state) = node.meta().state().filter(|state| state.has_version()) else { return };
        let own = node.splits.split_policy().preference;
        node.splits.follow_layout(&state);
        self.log_notice(&state, notice(own, &state, node.splits.split_proposal(&state)));

        let conflict = rule_conflict(own, &state);
        if let Some(conflict) = conflict.as_ref().filter(|_| conflict != self.conflict) {
            tracing::error!("{conflict}");
        }
        self.conflict = conflict;

        if state.lacks_split_preference(node.name(), own) {
            let published = node.meta().change(|state| {
                state.publish_split_preference(node.name(), own);
                Ok(())
            });
            if let Err(error) = published.await {
                tracing::debug!(%error, "cannot publish the split settings yet");
            }
        }
    }

    fn log_notice(&mut self, state: &ClusterState, notice: Option<String>) {
        let current = state.current_groups();
        let notice = notice.map(|text| (current.first, text));
        match (&notice, &self.notice) {
            (Some((_, text)), logged) if notice != *logged => tracing::warn!("{text}"),
            (None, Some((first, _))) if *first == current.first && !state.is_splitting() => {
                let shards = if current.layout.shards == 1 { "single shard" } else { "shards" };
                tracing::info!(
                    "the cluster keeps its {shards}, because no split is needed any more"
                );
            }
            _ => {}
        }
        self.notice = notice;
    }
}

/// Describes an upcoming or blocked split.
fn notice(
    own: SplitPreference,
    state: &ClusterState,
    proposal: Option<SplitProposal>,
) -> Option<String> {
    let Some(proposal) = proposal else {
        let why = state.has_outgrown_one_shard().then(|| state.automatic_layout(own))?.err()?;
        return Some(format!(
            "the cluster has more nodes than replicas, but does not split automatically: {why}"
        ));
    };

    let SplitProposal { reason, delay, .. } = &proposal;
    match proposal.layout(state, own) {
        // The node that copies the data logs the effects of an immediate split.
        Ok(_) if delay.is_zero() => None,
        Ok(layout) => Some(format!(
            "the cluster will split into {layout} after a countdown of {delay:?} (kvstore.hash-ring.split-after), because {reason}. If you are replacing a machine, run `kvstore node remove` for the old node before then. To split now, run `kvstore cluster split --shards {}`; to postpone the split, run `kvstore cluster split --postpone 24h`. What a split changes: {}",
            layout.shards,
            layout.split_effects().join("; ")
        )),
        Err(why) => Some(format!("{reason}, but there is no automatic split: {why}")),
    }
}

/// Describes a configured key group rule that contradicts the cluster's layout.
fn rule_conflict(own: SplitPreference, state: &ClusterState) -> Option<String> {
    let layout = state.layout();
    let is_fixed = !state.awaits_split() && layout.shards > 1;
    (is_fixed && own.key_groups.is_some() && own.key_groups != layout.key_groups).then(|| format!(
        "this node is configured for {}, but uses the cluster's layout of {layout}; correct or remove kvstore.hash-ring.key-group-segments and key-group-delimiter, or merge the shards with `kvstore cluster split --shards 1` and split again",
        describe_key_groups(own.key_groups)
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore_core::cluster::{KeyGroups, NodeName, Settings};

    use super::*;
    use crate::node::testing::newcomer;

    fn four_nodes() -> (ClusterState, BTreeSet<NodeName>) {
        let names: BTreeSet<_> = ["n1", "n2", "n3", "n4"].map(NodeName::from).into();
        let founders = names.iter().map(newcomer).collect();
        (ClusterState::found_whole(founders, 16, Settings::default()), names)
    }

    #[test]
    fn fourth_node_announces_a_split_only_if_size_and_load_do_not_decide() {
        let (state, _) = four_nodes();
        let announced = |adaptive| {
            let policy = SplitPolicy {
                grace_period: Duration::from_mins(30),
                adaptive,
                ..SplitPolicy::default()
            };
            notice(policy.preference, &state, policy.proposal_for_node_count(&state))
        };

        assert!(announced(None).is_some_and(|it| it.contains("will split into 16 shards")));
        assert_eq!(announced(Some(AdaptivePolicy::default())), None);
    }

    #[test]
    fn conflicting_rule_is_reported_once_the_split_has_begun() {
        let (mut state, all) = four_nodes();
        let key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        let own = SplitPreference { manual: false, key_groups };
        assert_eq!(rule_conflict(own, &state), None);

        assert!(state.split_automatically(SplitPreference::default(), &all));
        assert!(rule_conflict(own, &state).is_some_and(|it| it.contains("with no key groups")));
    }
}

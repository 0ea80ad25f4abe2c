//! Keeps automatic replacement from reducing zone diversity.
//!
//! A replaced node cannot return, but a zone that is down usually does. Rebuilding its replicas in
//! the remaining zones would put a majority into one of them for good. A node is therefore replaced
//! only if the reachable nodes can spread each group equally well. As in placement, a node without a
//! zone is its own failure domain.

use std::collections::{BTreeMap, BTreeSet};

use super::meta_voters::FAULT_TOLERANT_MIN;
use super::{ClusterState, NodeLifecycle, NodeName, TransitionError, Zone, refuse};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FailureDomain<'a> {
    Zone(&'a Zone),
    Node(&'a NodeName),
}

/// Checks that the nodes in `reached` can replace the node `name` without a loss of zone
/// diversity.
///
/// # Errors
///
/// Explains why the node must remain a member, and what the operator can do.
pub fn check_zone_diversity(
    state: &ClusterState,
    name: &NodeName,
    reached: &BTreeSet<NodeName>,
) -> Result<(), TransitionError> {
    let node = state.node(name)?;
    if state.members.values().all(|other| other.zone == node.zone) {
        return Ok(());
    }

    let domain = state.failure_domain(name);
    let is_spare = |other: &&NodeName| *other != name && reached.contains(*other);

    // Placement fills the zones evenly, so the node holds its zone's `rank`-th replica of a shard.
    let holders = state.count_by_domain(state.usable().filter(is_spare));
    let rank = holders.get(&domain).map_or(1, |count| count + 1);
    let slots: usize = holders.values().map(|count| rank.min(*count)).sum();
    let shards_need_node =
        state.usable().any(|other| other == name) && slots < state.nodes_needed_after_loss();

    // A node without shards can still be the meta group's tiebreaker.
    let may_vote = |other: &&NodeName| {
        matches!(state.members[*other].life, NodeLifecycle::Member | NodeLifecycle::Draining)
    };
    let voters = state.count_by_domain(state.members.keys().filter(may_vote).filter(is_spare));
    let meta_needs_node =
        may_vote(&name) && !voters.contains_key(&domain) && voters.len() < FAULT_TOLERANT_MIN;

    if !shards_need_node && !meta_needs_node {
        return Ok(());
    }
    let own_zone = node.zone.as_ref().map(|zone| format!("zone {} or ", zone.0));
    refuse(format!(
        "that would reduce zone diversity; restart it, add a node in {}a new zone, or run: kvstore node remove {name} --force",
        own_zone.unwrap_or_default()
    ))
}

impl ClusterState {
    fn failure_domain<'a>(&'a self, name: &'a NodeName) -> FailureDomain<'a> {
        self.members[name].zone.as_ref().map_or(FailureDomain::Node(name), FailureDomain::Zone)
    }

    fn count_by_domain<'a>(
        &'a self,
        nodes: impl Iterator<Item = &'a NodeName>,
    ) -> BTreeMap<FailureDomain<'a>, usize> {
        let mut counts = BTreeMap::new();
        for name in nodes {
            *counts.entry(self.failure_domain(name)).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SHARDS, newcomer};
    use super::super::{JoiningNode, Settings, Weight};
    use super::*;

    /// Returns whether the first node in `down` may be replaced. Each letter is a node's zone. `-` is
    /// a node without a zone, and a capital letter is a node of weight zero.
    fn is_replaceable(up: &str, down: &str, replication_factor: u32) -> bool {
        let node = |(index, zone): (usize, char)| JoiningNode {
            zone: (zone != '-').then(|| Zone(zone.to_ascii_lowercase().to_string())),
            weight: if zone.is_ascii_uppercase() { Weight::NONE } else { Weight::USUAL },
            ..newcomer(&format!("n{index}"))
        };
        let nodes: Vec<_> = down.chars().chain(up.chars()).enumerate().map(node).collect();
        let reached = nodes[down.len()..].iter().map(|node| node.name.clone()).collect();

        let settings = Settings { replication_factor, ..Settings::default() };
        let state = ClusterState::found(nodes, SHARDS, settings);
        check_zone_diversity(&state, &"n0".into(), &reached).is_ok()
    }

    #[test]
    fn node_is_kept_if_the_spread_would_suffer() {
        for (up, down, factor) in [
            ("aabb", "c", 3),
            ("aabb", "cc", 3),
            ("aabb", "cd", 3),
            ("aabb", "-", 3),
            ("aaa", "b", 3),
            ("aabbC", "c", 3),
            ("aabb", "C", 3),
            ("aabb", "c", 1),
            ("aaabc", "c", 5),
        ] {
            assert!(!is_replaceable(up, down, factor), "{up} up, {down} down, factor {factor}");
        }
    }

    #[test]
    fn node_is_replaced_if_a_spare_keeps_the_spread() {
        for (up, down, factor) in [
            ("abc", "c", 3),
            ("abd", "cc", 3),
            ("aab", "b", 3),
            ("aabbc", "c", 5),
            ("aaa", "a", 3),
            ("--", "-", 2),
        ] {
            assert!(is_replaceable(up, down, factor), "{up} up, {down} down, factor {factor}");
        }
    }
}

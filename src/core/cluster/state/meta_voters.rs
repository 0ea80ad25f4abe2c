//! Chooses the meta group's voters, so that the group survives the loss of a zone where possible.
//!
//! Voters are spread evenly over the zones. A current voter is replaced only to improve that
//! spread, and only by a reachable node. A node without a zone is its own failure domain.

use std::collections::BTreeSet;

use super::{ClusterState, NodeLifecycle, NodeName, NodeRecord, ReplicaNumber, voters_of};

/// The smallest number of voters that tolerates a failure.
pub(super) const FAULT_TOLERANT_MIN: usize = 3;

impl ClusterState {
    /// Returns the replicas that should be voters in the meta group if all nodes are reachable.
    /// The `now` argument is the set of current voters.
    pub fn meta_voters(&self, now: &BTreeSet<ReplicaNumber>) -> BTreeSet<ReplicaNumber> {
        self.meta_voters_given(now, &self.members.keys().cloned().collect())
    }

    /// Like [`Self::meta_voters`], given that only the nodes in `reached` are reachable.
    pub fn meta_voters_given(
        &self,
        now: &BTreeSet<ReplicaNumber>,
        reached: &BTreeSet<NodeName>,
    ) -> BTreeSet<ReplicaNumber> {
        let stays = |life| matches!(life, NodeLifecycle::Member | NodeLifecycle::Draining);
        let mut candidates: Vec<(&NodeName, &NodeRecord)> =
            self.members.iter().filter(|(_, node)| stays(node.life)).collect();

        let mut chosen: Vec<&NodeRecord> = Vec::new();
        for _ in 0..voters_of(candidates.len(), self.meta_voters_max()) {
            candidates.sort_by_key(|&(name, node)| {
                let (is_new, is_down) = (!now.contains(&node.meta), !reached.contains(name));
                let is_draining = node.life == NodeLifecycle::Draining;
                let is_last_resort = is_new && (is_down || is_draining);
                (is_last_resort, in_zone_of(node, &chosen), is_new, is_down, is_draining, name)
            });
            chosen.push(candidates.remove(0).1);
        }

        // With zones a, a, a, b and c, five voters do not survive the loss of zone a, but three do.
        // Use three, unless the shards would then tolerate more node failures than the meta group.
        let zones: BTreeSet<_> =
            chosen.iter().take(FAULT_TOLERANT_MIN).filter_map(|node| node.zone.as_ref()).collect();
        if zones.len() == FAULT_TOLERANT_MIN
            && chosen.iter().any(|node| 2 * in_zone_of(node, &chosen) > chosen.len())
            && (self.placement.topology.replication_factor as usize) < chosen.len()
        {
            chosen.truncate(FAULT_TOLERANT_MIN);
        }
        chosen.into_iter().map(|node| node.meta).collect()
    }
}

/// Counts the `voters` that are in the zone of `node`. Returns 0 if the node has no zone.
fn in_zone_of(node: &NodeRecord, voters: &[&NodeRecord]) -> usize {
    voters.iter().filter(|voter| node.zone.is_some() && voter.zone == node.zone).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::{SHARDS, newcomer};
    use super::super::{JoiningNode, Settings, Zone};
    use super::*;

    /// Returns a cluster with one node for each letter, in the zone of that name. Node `nK` has the
    /// meta replica K, counting from 1.
    fn cluster(zones: &str) -> ClusterState {
        let nodes = zones.chars().zip(1..).map(|(zone, number)| JoiningNode {
            zone: (zone != '-').then(|| Zone(zone.to_string())),
            ..newcomer(&format!("n{number}"))
        });
        ClusterState::found(nodes.collect(), SHARDS, Settings::default())
    }

    fn voters(zones: &str, now: &[ReplicaNumber], down: &str) -> Vec<ReplicaNumber> {
        let state = cluster(zones);
        let reached = state.members.keys().filter(|name| name.0 != down).cloned().collect();
        state.meta_voters_given(&now.iter().copied().collect(), &reached).into_iter().collect()
    }

    #[test]
    fn voters_change_only_to_improve_the_spread() {
        assert_eq!(voters("aabc", &[1, 2, 3], ""), [1, 3, 4]);
        assert_eq!(voters("aaabc", &[1, 2, 3, 4, 5], ""), [1, 4, 5]);
        assert_eq!(voters("aaabcc", &[1, 4, 5], ""), [1, 2, 4, 5, 6]);
        for zones in ["aabc", "aabb", "aaaa", "----"] {
            assert_eq!(voters(zones, &[2, 3, 4], "n2"), [2, 3, 4], "{zones}");
        }
    }

    #[test]
    fn unreachable_node_is_not_promoted_and_is_demoted_first() {
        assert_eq!(voters("aabc", &[1, 2, 3], "n4"), [1, 2, 3]);
        assert_eq!(voters("aabc", &[1, 2, 3], "n1"), [2, 3, 4]);
    }

    proptest! {
        #[test]
        fn voters_are_stable_and_survive_one_of_three_zones(
            zones in "[a-d]{1,9}",
            now in prop::collection::btree_set(1..10_u64, 0..=5),
        ) {
            let state = cluster(&zones);
            let next = state.meta_voters(&now);
            prop_assert_eq!(&state.meta_voters(&next), &next);
            if zones.chars().collect::<BTreeSet<_>>().len() >= 3 {
                let voters: Vec<_> =
                    state.members.values().filter(|node| next.contains(&node.meta)).collect();
                prop_assert!(voters.iter().all(|node| 2 * in_zone_of(node, &voters) < next.len()));
            }
        }
    }
}

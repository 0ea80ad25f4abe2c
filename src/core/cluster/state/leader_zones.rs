//! Leader zones: an operator's order of the zones in which groups should have their leaders.
//!
//! The order is applied to each shard's planned nodes, which balancing, evacuation and early
//! elections already follow. It moves no replica.

use std::collections::BTreeSet;

use super::{ClusterState, NodeName, Placement, Topology, TransitionError, Zone, refuse};

/// The leader zones of a [`ClusterState`].
impl ClusterState {
    /// Returns the zones for leaders, best first. Empty if leaders are spread over all zones.
    pub fn leader_zones(&self) -> &[Zone] {
        &self.leader_zones
    }

    /// Returns the position of the node's zone in the leader zones, or `u32::MAX` if it is unlisted.
    pub fn zone_rank(&self, node: &NodeName) -> u32 {
        rank(&self.leader_zones, self.members.get(node).and_then(|node| node.zone.as_ref()))
    }

    /// Replaces the leader zones. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if a zone is repeated or has no member.
    pub fn set_leader_zones(&mut self, zones: Vec<Zone>) -> Result<(), TransitionError> {
        if zones == self.leader_zones {
            return Ok(());
        }
        self.check_leader_zones(&zones)?;

        self.leader_zones = zones;
        let zones = self.leader_zones.clone();
        for placement in self.placements_mut() {
            placement.order_by_zone(|zone| rank(&zones, zone));
            placement.epoch.0 += 1;
        }
        Ok(())
    }

    fn check_leader_zones(&self, zones: &[Zone]) -> Result<(), TransitionError> {
        let known: BTreeSet<_> =
            self.members.values().filter_map(|node| Some(node.zone.as_ref()?.0.as_str())).collect();

        for (position, Zone(name)) in zones.iter().enumerate() {
            if known.is_empty() {
                return refuse("no node has a zone; set kvstore.node.zone, and restart the nodes");
            }
            if !known.contains(name.as_str()) {
                let known = known.into_iter().collect::<Vec<_>>().join(", ");
                return refuse(format!("no node is in the zone {name:?}; the zones are {known}"));
            }
            if zones[..position].iter().any(|zone| zone.0 == *name) {
                return refuse(format!("the zone {name:?} is listed twice; list each zone once"));
            }
        }
        Ok(())
    }

    /// Returns the placements of all layouts.
    fn placements_mut(&mut self) -> impl Iterator<Item = &mut Placement> {
        let whole = self.whole.as_mut().map(|whole| &mut whole.placement);
        let next = self.resharding.next.as_mut().map(|next| &mut next.placement);
        [Some(&mut self.placement), whole, next].into_iter().flatten()
    }

    /// Adapts the placements of all layouts to `topology`.
    pub(super) fn place_on(&mut self, topology: &Topology) {
        let zones = self.leader_zones.clone();
        for placement in self.placements_mut() {
            *placement = ordered(placement.next(topology.clone()), &zones);
        }
    }

    /// Returns the placement of a new layout with this many shards.
    pub(super) fn first_placement(&self, shards: u32) -> Placement {
        ordered(Placement::first(shards, self.placement.topology.clone()), &self.leader_zones)
    }
}

fn ordered(mut placement: Placement, zones: &[Zone]) -> Placement {
    if !zones.is_empty() {
        placement.order_by_zone(|zone| rank(zones, zone));
    }
    placement
}

fn rank(zones: &[Zone], zone: Option<&Zone>) -> u32 {
    (0..).zip(zones).find(|(_, it)| Some(*it) == zone).map_or(u32::MAX, |(position, _)| position)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::{SHARDS, newcomer, settle};
    use super::super::{JoiningNode, Settings};
    use super::*;

    fn node(number: usize, zone: char) -> JoiningNode {
        JoiningNode { zone: Some(Zone(zone.to_string())), ..newcomer(&format!("n{number}")) }
    }

    /// Returns a cluster with one node for each letter, in the zone of that name.
    fn cluster(zones: &str, replication_factor: u32) -> ClusterState {
        let nodes = zones.chars().zip(1..).map(|(zone, number)| node(number, zone));
        let settings = Settings { replication_factor, ..Settings::default() };
        ClusterState::found(nodes.collect(), SHARDS, settings)
    }

    fn zones(names: &str) -> Vec<Zone> {
        names.chars().map(|name| Zone(name.to_string())).collect()
    }

    /// Returns the zones of each shard's nodes, in order of leader preference and without repeats.
    fn orders(state: &ClusterState, placement: &Placement) -> BTreeSet<String> {
        let zone = |node: &NodeName| state.members[node].zone.clone().expect("a zone").0;
        placement.shards.iter().map(|nodes| nodes.iter().map(zone).collect()).collect()
    }

    fn leader_counts(state: &ClusterState) -> BTreeMap<&str, u32> {
        let mut counts = BTreeMap::new();
        for nodes in &state.placement.shards {
            *counts.entry(nodes[0].0.as_str()).or_default() += 1;
        }
        counts
    }

    #[test]
    fn leaders_are_spread_over_the_first_zone_and_no_replica_moves() {
        let mut state = cluster("aabbc", 5);
        let spread = leader_counts(&state).len();

        state.set_leader_zones(zones("ba")).expect("known zones");
        assert_eq!(orders(&state, &state.placement), ["bbaac".to_owned()].into());
        assert_eq!(leader_counts(&state), [("n3", SHARDS / 2), ("n4", SHARDS / 2)].into());
        assert!(state.is_settled());
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state.clone()));

        state.set_leader_zones(Vec::new()).expect("the list can be cleared");
        assert_eq!(leader_counts(&state).len(), spread);
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("leader_zones"));
    }

    #[test]
    fn order_applies_to_later_members_and_layouts() {
        let mut state = cluster("abc", 3);
        state.set_leader_zones(zones("cab")).expect("known zones");

        let program = Some(crate::cluster::Release::this(None));
        state.admit(JoiningNode { program, ..node(4, 'c') }).expect("a new node");
        settle(&mut state);
        assert_eq!(leader_counts(&state).into_keys().collect::<Vec<_>>(), ["n3", "n4"]);

        for placement in [&state.placement, &state.first_placement(5)] {
            assert_eq!(orders(&state, placement), ["cab".to_owned()].into());
        }
    }

    #[test]
    fn invalid_lists_are_rejected() {
        let mut state = cluster("aab", 3);
        for (names, cause) in [("ax", "the zones are a, b"), ("aba", "listed twice")] {
            let error = state.set_leader_zones(zones(names)).expect_err(names);
            assert!(error.0.contains(cause), "{error}");
        }

        assert_eq!(state.set_leader_zones(Vec::new()), Ok(()));
    }
}

//! etcd's membership rules, under which every member stores the data and votes.
//!
//! In a cluster with an *automatic replication factor*, the factor follows the number of members, so
//! the cluster tolerates as many failures as an etcd cluster of the same size. Setting a factor ends
//! this. So does a change by release 0.4.0, which keeps the current factor and drops the flag.

use super::meta_voters::FAULT_TOLERANT_MIN;
use super::{ClusterState, META_VOTERS_MAX, NodeName, TransitionError, refuse, voters_of};

/// The largest replication factor. Further members only forward requests.
const VOTERS_MAX: usize = 9;

/// The methods of [`ClusterState`] for the members of a cluster in etcd mode.
impl ClusterState {
    /// True if the replication factor follows the number of members.
    pub fn has_automatic_factor(&self) -> bool {
        self.etcd.as_ref().is_some_and(|etcd| etcd.automatic_factor)
    }

    /// Makes the replication factor follow the number of members, or keeps its current value. Has no
    /// effect outside etcd mode.
    pub fn set_automatic_factor(&mut self, is_automatic: bool) {
        if let Some(etcd) = &mut self.etcd {
            etcd.automatic_factor = is_automatic;
            self.update_placement();
        }
    }

    /// True if `name` votes in the shard that holds the keys.
    pub fn is_etcd_voter(&self, name: &NodeName) -> bool {
        self.serving().any(|(_, shard)| shard.votes_on(name))
    }

    /// Makes `name` the preferred leader of the unsplit shard, so that leader balancing does not undo
    /// a transfer to that node. Fails if the node is cordoned, or will not keep a replica.
    pub fn prefer_leader(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        if self.is_cordoned(name) {
            return refuse(format!("node {name} is cordoned; run: kvstore node uncordon {name}"));
        }
        let Some(whole) = &mut self.whole else { return refuse("the cluster has been split") };
        let nodes = &mut whole.placement.shards[0];
        let Some(position) = nodes.iter().position(|node| node == name) else {
            return refuse(format!("node {name} is losing its replica; choose another leader"));
        };

        if position > 0 {
            nodes[..=position].rotate_right(1);
            whole.placement.epoch.0 += 1;
            self.placement.epoch.0 += 1;
        }
        Ok(())
    }
}

/// Returns the automatic replication factor for `members` nodes that may hold a replica.
pub fn automatic_factor(members: usize) -> u32 {
    u32::try_from(members.clamp(FAULT_TOLERANT_MIN, VOTERS_MAX)).expect("the factor is small")
}

impl ClusterState {
    /// Returns the maximum number of voters in the meta group.
    pub(super) fn meta_voters_max(&self) -> usize {
        if self.has_automatic_factor() { VOTERS_MAX } else { META_VOTERS_MAX }
    }

    /// Returns the number of nodes that must remain when an operator removes or drains a node.
    pub(super) fn nodes_needed_after_removal(&self) -> usize {
        let factor = self.settings.replication_factor as usize;
        if self.has_automatic_factor() { FAULT_TOLERANT_MIN } else { factor }
    }

    /// Returns the number of nodes that must remain when the cluster gives up an unreachable node. An
    /// automatic factor may fall from four to three, for example, because both tolerate one failure.
    pub(super) fn nodes_needed_after_loss(&self) -> usize {
        let factor = self.settings.replication_factor as usize;
        if self.has_automatic_factor() { voters_of(factor, VOTERS_MAX) } else { factor }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::Settings;
    use super::super::tests::newcomer;
    use super::*;

    fn cluster(members: usize) -> ClusterState {
        let founders = (1..=members).map(|number| newcomer(&format!("n{number}"))).collect();
        let replication_factor = automatic_factor(members);
        let settings = Settings { replication_factor, ..Settings::default() };
        let mut state = ClusterState::found_etcd(founders, 4, settings);
        state.set_automatic_factor(true);
        state
    }

    fn replicas(state: &ClusterState) -> usize {
        state.planned(state.unsplit_id()).len()
    }

    #[test]
    fn growing_cluster_tolerates_as_many_failures_as_etcd() {
        let mut state = cluster(1);
        for members in 2..=11 {
            state.admit(newcomer(&format!("n{members}"))).expect("a new node");

            let voters = VOTERS_MAX.min(members);
            assert_eq!(replicas(&state), voters);
            assert_eq!(state.meta_voters(&BTreeSet::new()).len() / 2, (voters - 1) / 2);
        }
    }

    #[test]
    fn only_an_operator_lowers_the_fault_tolerance() {
        let mut state = cluster(6);
        state.give_up(&"n6".into()).expect("five members also tolerate two failures");
        assert!(state.give_up(&"n5".into()).is_err());

        state.replace(&"n5".into(), &"n7".into()).expect("a member");
        state.admit(newcomer("n7")).expect("a new node");
        assert_eq!(replicas(&state), 5);

        state.remove(&"n4".into()).expect("four members remain");
        state.drain(&"n3".into()).expect("three members remain");
        assert_eq!(replicas(&state), 3);
        assert!(state.remove(&"n2".into()).is_err());
    }

    #[test]
    fn explicit_factor_stays_fixed() {
        let mut state = cluster(5);
        state.set(Settings { moves_max: 1, ..state.settings.clone() }).expect("in range");
        assert!(state.has_automatic_factor());

        state.set(Settings { replication_factor: 3, ..state.settings.clone() }).expect("in range");
        state.admit(newcomer("n6")).expect("a new node");
        assert_eq!(replicas(&state), 3);
    }

    #[test]
    fn state_of_an_earlier_release_has_a_fixed_factor() {
        let json = String::from_utf8(cluster(3).to_json()).expect("JSON");
        let earlier = json.replace(r#","automatic_factor":true"#, "");
        for (json, expected) in [(json, 4), (earlier, 3)] {
            let mut state = ClusterState::from_json(json.as_bytes()).expect("a state");
            state.admit(newcomer("n4")).expect("a new node");
            assert_eq!(replicas(&state), expected);
        }
    }

    #[test]
    fn preferred_leader_survives_a_restart_of_any_member() {
        let mut state = cluster(5);
        for name in ["n1", "n2", "n3"].map(NodeName::from) {
            state.prefer_leader(&name).expect("a voter");
            state.admit(newcomer("n2")).expect("a member");
            assert_eq!(state.preferred_leader(state.unsplit_id()), Some(&name));
        }

        state.drain(&"n4".into()).expect("four members remain");
        assert!(state.prefer_leader(&"n4".into()).is_err());
    }
}

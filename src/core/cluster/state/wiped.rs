//! Lets a node that lost its data directory rejoin under its old name with an empty directory.
//!
//! A wiped node has forgotten its Raft votes and the entries that it acknowledged. Its replicas
//! therefore get new Raft node ids, and the same update of the cluster state retires the old ids.
//! No replica can vote twice in a term, because Raft node ids are never reused.
//!
//! | step | done by |
//! |---|---|
//! | [`ClusterState::note_absence`] marks nodes that have long been unreachable | the leader of the meta group |
//! | [`ClusterState::renew`] releases the name of such a node | an operator, or the member that the node contacts |
//! | [`ClusterState::admit`] assigns the name to the next data directory that requests it | the member that the node contacts |
//! | [`ClusterState::plan`] adds the new replicas, one at a time | the leader of the meta group |
//!
//! The cluster cannot distinguish a node that lost its data directory from a node that is
//! temporarily unreachable. A node's name is therefore released for reuse only after a long
//! absence, and the release is cancelled if the node responds with its old directory. If a node
//! starts with the old directory after the name was reassigned, the members reject it because the
//! directory's random id (its incarnation) no longer matches.
//!
//! A wiped node may only rejoin if each of its Raft groups has a quorum without it. The meta group
//! needs no such check, because committing the update of the cluster state proves that the meta
//! group has a quorum.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ClusterState, JoiningNode, NodeLifecycle, NodeName, ReplicaNumber, Shard, TransitionError,
    refuse,
};
use crate::cluster::list;
use crate::types::ShardId;

/// The state of a node that has been unreachable for a long time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Absence {
    /// The node may come back with its data, or an operator may let it rejoin with an empty data
    /// directory.
    Silent,
    /// The node's name is released for reuse: the next node that joins under this name is accepted,
    /// even with a new data directory.
    Open,
}

/// True if [`ClusterState::admit`] rejects `newcomer` because its name has not been released for
/// reuse. The rejection then ends with the `kvstore node renew` command.
pub fn needs_renewal(state: &ClusterState, newcomer: &JoiningNode) -> bool {
    let is_name_taken = state.members.get(&newcomer.name).is_some_and(|known| {
        known.incarnation != newcomer.incarnation && known.absence != Some(Absence::Open)
    });
    is_name_taken && state.check_release(newcomer).is_ok()
}

impl ClusterState {
    /// Marks the long-unreachable nodes (`silent`) as absent, and clears that mark from the
    /// reachable nodes (`reached`). Returns true if the state changed.
    pub fn note_absence(
        &mut self,
        reached: &BTreeSet<NodeName>,
        silent: &BTreeSet<NodeName>,
    ) -> bool {
        let mut changed = false;
        for (name, node) in &mut self.members {
            let absence = match node.absence {
                Some(_) if reached.contains(name) => None,
                None if silent.contains(name) => Some(Absence::Silent),
                same => same,
            };
            changed |= absence != node.absence;
            node.absence = absence;
        }
        changed
    }

    /// Releases the name of a node that lost its data directory, so that it can rejoin.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist, was reachable recently or is being removed, or if a shard
    /// has no quorum without it.
    pub fn renew(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        let node = self.node(name)?;
        if node.life == NodeLifecycle::Leaving {
            return refuse(format!(
                "node {name} is being removed; wait for the removal to finish, then start it with kvstore.cluster.join"
            ));
        }
        if node.absence.is_none() {
            return refuse(format!(
                "node {name} was recently reachable with its registered data directory; if that directory is now lost, retry after the node has been unreachable for 30 election timeouts (30 s by default)"
            ));
        }
        self.check_majorities(name)?;
        if let Some(node) = self.members.get_mut(name) {
            node.absence = Some(Absence::Open);
        }
        Ok(())
    }

    /// Lets a member rejoin with a new data directory, if its name has been released for reuse.
    pub(super) fn readmit(&mut self, newcomer: &JoiningNode) -> Result<(), TransitionError> {
        let name = &newcomer.name;
        let node = self.node(name)?;
        let (absence, former) = (node.absence, node.meta);
        if absence != Some(Absence::Open) {
            let other =
                format!("node {name} is registered in this cluster with another data directory");
            return refuse(if absence.is_none() {
                format!(
                    "{other}, which was recently reachable; if {name} runs elsewhere, start this node under another kvstore.node.id; if its directory was wiped or replaced, wait 30 s and run: kvstore node renew {name}"
                )
            } else {
                format!(
                    "{other}; if that directory was wiped or replaced, let the node rejoin with: kvstore node renew {name}"
                )
            });
        }
        self.check_majorities(name)?;

        for (id, replica) in self.replicas_of(name) {
            self.renew_replica(id, replica)?;
        }
        self.renew_meta(name, former)?;

        self.revision += 1;
        if let Some(node) = self.members.get_mut(name) {
            node.incarnation = newcomer.incarnation;
            node.absence = None;
        }
        Ok(())
    }

    /// Returns the shard replicas that are on the node `name` or are being added to it.
    fn replicas_of(&self, name: &NodeName) -> Vec<(ShardId, ReplicaNumber)> {
        let on_node = |(id, shard): (ShardId, &Shard)| {
            let here = shard.replicas().filter(|(_, node)| *node == name);
            here.map(|(replica, _)| (id, replica)).collect::<Vec<_>>()
        };
        self.numbered().flat_map(on_node).collect()
    }

    /// Fails if any shard that has a voter on the node `name` would have no quorum without that
    /// node.
    fn check_majorities(&self, name: &NodeName) -> Result<(), TransitionError> {
        let mut stuck = 0;
        let mut missing = BTreeSet::new();
        for (_, shard) in self.numbered() {
            let is_away = |node: &NodeName| {
                self.members.get(node).is_none_or(|member| member.absence.is_some())
            };
            let counts = |node: &&NodeName| !is_away(node) && shard.votes_on(node);
            let others = shard.voters.values().filter(|node| *node != name);
            let count = others.clone().filter(counts).count();
            if shard.voters.values().any(|node| node == name) && 2 * count <= shard.voters.len() {
                stuck += 1;
                missing.extend(others.filter(|node| !counts(node)));
            }
        }

        if stuck == 0 {
            return Ok(());
        }
        let shards = if stuck == 1 { "1 shard".to_owned() } else { format!("{stuck} shards") };
        refuse(if missing.is_empty() {
            format!(
                "node {name} cannot be renewed: {shards} would have too few replicas on other nodes to form a quorum; start the node with its original data directory, or, if that is lost, see kvstore cluster recover"
            )
        } else {
            format!(
                "node {name} cannot be renewed: without it, a quorum for {shards} requires node {}, which is unreachable or still catching up; wait until that node is back, or, if its data is lost, see kvstore cluster recover",
                list(missing)
            )
        })
    }
}

impl Shard {
    /// True if `node` has a voting replica that has not been retired after a data loss.
    pub fn votes_on(&self, node: &NodeName) -> bool {
        self.voters.iter().any(|(replica, on)| on == node && !self.void.contains(replica))
    }

    /// True if `node` has lost its voting replica, and the replacement is not a voter yet.
    pub fn renews(&self, node: &NodeName) -> bool {
        !self.votes_on(node) && self.voters.values().any(|on| on == node)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::tests::{all, founded, newcomer, settle};
    use super::super::{ReplicaChange, Settings};
    use super::*;
    use crate::cluster::Incarnation;

    fn names(list: &[&str]) -> BTreeSet<NodeName> {
        list.iter().copied().map(NodeName::from).collect()
    }

    /// Returns the join request of the node `name` after its data directory was wiped.
    fn wiped(name: &str) -> JoiningNode {
        JoiningNode { incarnation: Incarnation(Uuid::from_u128(99)), ..newcomer(name) }
    }

    fn silence(state: &mut ClusterState, silent: &[&str]) {
        let reached = all(state).difference(&names(silent)).cloned().collect();
        state.note_absence(&reached, &names(silent));
    }

    #[test]
    fn wiped_node_of_three_regains_its_name_and_shards() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let before = state.clone();
        silence(&mut state, &["n3"]);
        state.renew(&"n3".into()).expect("two are left");
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state.clone()));
        state.admit(wiped("n3")).expect("its name is released");
        assert_eq!(state.placement, before.placement);
        assert_eq!(state.revision, before.revision + 1, "peers have to learn the new list");
        let node = &state.members[&NodeName::from("n3")];
        assert_eq!((node.incarnation, node.absence), (wiped("n3").incarnation, None));
        assert!(node.meta > before.last_replica);
        for (id, shard) in before.numbered() {
            assert_eq!(
                state.replica_on(id, &"n3".into()),
                None,
                "the old replica is not recreated"
            );
            let old = before.replica_on(id, &"n3".into()).expect("it had all shards");
            assert!(
                shard.voters.contains_key(&old) && state.shards[id.0 as usize].void.contains(&old)
            );
        }
        let again = state.clone();
        state.admit(wiped("n3")).expect("the same directory may ask again");
        assert_eq!(state, again);
        assert_eq!(settle(&mut state), before.shards.len(), "only its own replicas come");
        let is_new = |(id, _)| state.replica_on(id, &"n3".into()) > Some(node_meta(&again, "n3"));
        assert!(before.numbered().all(is_new));
        // After that, another node can be wiped.
        silence(&mut state, &["n1"]);
        state.renew(&"n1".into()).expect("two are left");
    }

    fn node_meta(state: &ClusterState, name: &str) -> ReplicaNumber {
        state.members[&NodeName::from(name)].meta
    }

    #[test]
    fn name_is_reassigned_only_on_request_after_a_long_absence() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let TransitionError(why) = state.admit(wiped("n3")).expect_err("it was just reachable");
        assert!(why.contains("was recently reachable") && why.contains("node renew n3"), "{why}");
        let TransitionError(why) = state.renew(&"n3".into()).expect_err("it was just reachable");
        assert!(why.contains("node n3 was recently reachable"), "{why}");
        silence(&mut state, &["n3"]);
        let TransitionError(why) = state.admit(wiped("n3")).expect_err("it was not renewed");
        assert!(why.ends_with("let the node rejoin with: kvstore node renew n3"), "{why}");
        assert!(needs_renewal(&state, &wiped("n3")));
        state.renew(&"n3".into()).expect("it is silent");
        assert!(!needs_renewal(&state, &wiped("n3")));
        // The node turns out to be reachable with its old data directory, so a wiped node may no
        // longer rejoin under its name.
        silence(&mut state, &[]);
        state.admit(wiped("n3")).expect_err("the name is taken");
        assert!(state.renew(&"n9".into()).is_err());

        silence(&mut state, &["n3"]);
        state.set(Settings { replication_factor: 2, ..state.settings.clone() }).expect("in range");
        state.remove(&"n3".into()).expect("two are left");
        let TransitionError(why) = state.renew(&"n3".into()).expect_err("it leaves");
        assert!(why.contains("is being removed"), "{why}");

        // The waiting node retries after it has been removed.
        state.members.remove(&NodeName::from("n3"));
        let waited = JoiningNode { returns: true, ..wiped("n3") };
        let TransitionError(why) = state.admit(waited).expect_err("it was removed");
        assert!(why.contains("removed from this cluster while it waited"), "{why}");
    }

    #[test]
    fn renewal_needs_a_majority_without_the_node() {
        let mut state = founded(&["n1", "n2", "n3"]);
        silence(&mut state, &["n2", "n3"]);
        let TransitionError(why) = state.renew(&"n3".into()).expect_err("one of three is left");
        assert!(why.contains("a quorum for 8 shards requires node n2,"), "{why}");
        silence(&mut state, &["n3"]);
        state.renew(&"n3".into()).expect("n2 is back");
        state.admit(wiped("n3")).expect("its name is released");
        silence(&mut state, &["n2"]);
        let TransitionError(why) = state.renew(&"n2".into()).expect_err("n3 has no data yet");
        assert!(why.contains("requires node n3,"), "{why}");

        let mut two = founded(&["n1", "n2"]);
        silence(&mut two, &["n2"]);
        let TransitionError(why) = two.renew(&"n2".into()).expect_err("one of two is no majority");
        assert!(why.contains("too few replicas on other nodes"), "{why}");
    }

    #[test]
    fn replica_being_added_to_a_wiped_node_is_also_retired() {
        let mut state = founded(&["n1", "n2", "n3"]);
        state.admit(newcomer("n4")).expect("there is room");
        state.plan(&all(&state), &BTreeSet::new());
        let comes = |shard: &Shard| shard.change.clone().and_then(|change| change.add);
        let (id, (coming, _)) = state
            .numbered()
            .find_map(|(id, shard)| Some((id, comes(shard)?)))
            .expect("n4 gets its share");
        silence(&mut state, &["n4"]);
        state.renew(&"n4".into()).expect("it has no vote yet");
        state.admit(wiped("n4")).expect("its name is released");
        assert_eq!(state.replica_on(id, &"n4".into()), None);
        let change = state.shard(id).and_then(|shard| shard.change.as_ref());
        assert!(matches!(change, Some(ReplicaChange { cancelled: true, .. })), "{change:?}");
        settle(&mut state);
        assert!(state.numbered().all(|(id, _)| state.replica_on(id, &"n4".into()) != Some(coming)));
    }

    #[test]
    fn lost_node_holds_shards_again_after_renewal() {
        let mut state = founded(&["n1", "n2", "n3", "n4"]);
        silence(&mut state, &["n4"]);
        state.give_up(&"n4".into()).expect("three are left");
        state.renew(&"n4".into()).expect("three are left");
        state.admit(wiped("n4")).expect("its name is released");
        assert_eq!(state.members[&NodeName::from("n4")].life, NodeLifecycle::Member);
        settle(&mut state);
        assert!(state.numbered().any(|(id, _)| state.replica_on(id, &"n4".into()).is_some()));
    }
}

//! Replacement of a replica that lost its data by a new replica on the same node.
//!
//! A replica that lost its log or its vote has forgotten promises that Raft's safety depends on. If
//! it kept its replica number (its Raft node id), it could vote for a candidate that lacks entries
//! which the replica helped to commit. The replica number is therefore **retired** (`void` in the
//! code): the node never recreates that replica, and the replica counts as down.
//! [`ClusterState::plan`] then adds a replica with a new Raft node id on the same node, and removes
//! the retired replica in the same membership change.
//!
//! | step | done by |
//! |---|---|
//! | [`ClusterState::renew_replica`] retires the number | the node that lost the data, or an operator |
//! | [`ClusterState::plan`] starts the change that swaps the replicas | the leader of the meta group |
//! | [`ClusterState::report`] drops the retired number once no membership contains it | the shard's leader |
//!
//! A replica can only be retired if the other replicas form a quorum, because the membership change
//! could not commit otherwise. If they do not, the request fails with an error that reports the
//! missing quorum.
//!
//! Used by `node/corruption`.

use std::collections::BTreeSet;

use super::{ClusterState, NodeName, ReplicaChange, ReplicaNumber, Shard, TransitionError, refuse};
use crate::types::ShardId;

impl ClusterState {
    /// Retires a replica that lost its data, so that its node gets a new replica from its peers.
    /// Idempotent: does nothing if the replica does not exist or is already retired.
    ///
    /// # Errors
    ///
    /// Fails if the remaining replicas do not form a quorum.
    pub fn renew_replica(
        &mut self,
        id: ShardId,
        replica: ReplicaNumber,
    ) -> Result<(), TransitionError> {
        let Some(shard) = self.shard_mut(id) else { return Ok(()) };
        if !shard.replicas().any(|(other, _)| other == replica) {
            return Ok(());
        }

        let whole = shard.intact_voters().filter(|other| *other != replica).count();
        if shard.voters.contains_key(&replica) && 2 * whole <= shard.voters.len() {
            return refuse(format!(
                "cannot replace replica {replica}: {id} has {} voting replicas, and the {whole} other intact ones are not a quorum",
                shard.voters.len()
            ));
        }

        shard.void.insert(replica);
        match &mut shard.change {
            Some(ReplicaChange { add: Some((coming, _)), cancelled, .. }) if *coming == replica => {
                *cancelled = true;
            }
            // The change in progress removes a surplus replica. Make it remove the retired replica
            // instead, because removing a healthy replica could cost the quorum.
            Some(ReplicaChange { add: None, remove, .. }) => *remove = Some(replica),
            _ => {}
        }
        Ok(())
    }

    /// Assigns a new Raft node id to the node's meta group replica, if its id is still `replica`.
    /// The meta group's leader then replaces the old replica with the new one. The caller must
    /// check that the meta group's other replicas form a quorum, because the cluster state lacks
    /// the information to do so.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist.
    pub fn renew_meta(
        &mut self,
        name: &NodeName,
        replica: ReplicaNumber,
    ) -> Result<(), TransitionError> {
        if self.node(name)?.meta == replica {
            let next = self.next_replica();
            if let Some(node) = self.members.get_mut(name) {
                node.meta = next;
            }
        }
        Ok(())
    }
}

impl Shard {
    /// Returns the voters, except for replicas that were retired because they lost their data.
    pub(super) fn intact_voters(&self) -> impl Iterator<Item = ReplicaNumber> {
        self.voters.keys().copied().filter(|replica| !self.void.contains(replica))
    }

    /// Forgets the ids of retired replicas that appear in neither the Raft membership nor the
    /// pending membership change.
    pub(super) fn prune_retired(&mut self) {
        let named: BTreeSet<ReplicaNumber> =
            self.all_replicas().map(|(replica, _)| replica).collect();
        self.void.retain(|replica| named.contains(replica));
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SHARDS, advance_changes, all, founded, settle};
    use super::super::{Replicas, Settings};
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn on(state: &ClusterState, node: &str) -> ReplicaNumber {
        state.replica_on(SHARD, &node.into()).expect("the node has a replica")
    }

    #[test]
    fn corrupt_replica_is_replaced_on_its_node_under_a_new_number() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let old = on(&state, "n2");
        state.renew_replica(SHARD, old).expect("two are left");
        assert_eq!(state.replica_on(SHARD, &"n2".into()), None, "nobody makes it again");
        assert!(!state.is_settled());
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state.clone()));
        assert!(state.plan(&all(&state), &BTreeSet::new()));
        let new = on(&state, "n2");
        assert!(new > old && state.last_replica == new);
        let expected =
            ReplicaChange { add: Some((new, "n2".into())), remove: Some(old), cancelled: false };
        assert_eq!(state.shards[3].change, Some(expected));
        assert_eq!(settle(&mut state), 1, "nothing else moves");
        assert_eq!(on(&state, "n2"), new);
        assert!(state.shards[3].void.is_empty() && !state.shards[3].voters.contains_key(&old));
        let before = state.clone();
        state.renew_replica(SHARD, old).expect("it was done");
        assert_eq!(state, before, "a repeat does not void the new replica");
    }

    #[test]
    fn replica_is_not_retired_without_a_remaining_quorum() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let [first, second] = ["n1", "n2"].map(|node| on(&state, node));
        state.renew_replica(SHARD, first).expect("two are left");
        let before = state.clone();
        let TransitionError(why) =
            state.renew_replica(SHARD, second).expect_err("one of three is left");
        assert!(why.contains("shard-3 has 3 voting replicas, and the 1 other"), "{why}");
        assert_eq!(state, before);
        settle(&mut state);
        state.renew_replica(SHARD, second).expect("the first one was replaced");
        settle(&mut state);

        let mut alone = founded(&["n1"]);
        alone.renew_replica(SHARD, on(&alone, "n1")).expect_err("nobody is left");
    }

    #[test]
    fn replica_corrupted_while_being_added_is_cancelled_and_added_again() {
        let mut state = founded(&["n1", "n2", "n3"]);
        state.renew_replica(SHARD, on(&state, "n2")).expect("two are left");
        state.plan(&all(&state), &BTreeSet::new());
        let coming = on(&state, "n2");
        state.renew_replica(SHARD, coming).expect("it does not vote");
        assert!(state.shards[3].change.as_ref().is_some_and(|change| change.cancelled));
        assert_eq!(state.replica_on(SHARD, &"n2".into()), None);
        advance_changes(&mut state);
        settle(&mut state);
        assert!(on(&state, "n2") > coming);

        // The new replica is already a voter, but the leader has not reported that yet.
        state.renew_replica(SHARD, on(&state, "n2")).expect("two are left");
        state.plan(&all(&state), &BTreeSet::new());
        let Some(ReplicaChange { add: Some((coming, node)), remove: Some(old), .. }) =
            state.shards[3].change.clone()
        else {
            panic!("a replica comes, and one goes")
        };
        state.renew_replica(SHARD, coming).expect("it does not vote, as far as the state knows");
        let mut voters: Replicas = state.shards[3].voters.clone();
        voters.remove(&old);
        voters.insert(coming, node);
        let as_of = state.shards[3].as_of + 1;
        assert!(state.report(SHARD, as_of, &voters, &Replicas::new()));
        assert_eq!(state.shards[3].void, BTreeSet::from([coming]), "it leaves by the next change");
        settle(&mut state);
        assert!(on(&state, "n2") > coming);
    }

    #[test]
    fn corrupt_replica_is_removed_instead_of_a_surplus_replica() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let fewer = Settings { replication_factor: 2, ..state.settings.clone() };
        state.set(fewer).expect("it is in range");
        state.settings.moves_max = SHARDS;
        state.plan(&all(&state), &BTreeSet::new());
        let shard = &state.shards[3];
        let leaves = shard.change.as_ref().and_then(|change| change.remove);
        let stays = shard.voters.keys().copied().find(|it| leaves != Some(*it)).expect("two");
        state.renew_replica(SHARD, stays).expect("two are left");
        advance_changes(&mut state);
        assert_eq!(state.shards[3].intact_voters().count(), 2);
        settle(&mut state);
    }

    #[test]
    fn node_gets_a_new_number_in_the_meta_group_once() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let old = state.members[&NodeName::from("n2")].meta;
        let voters = state.meta_voters(&BTreeSet::new());
        for _ in 0..2 {
            state.renew_meta(&"n2".into(), old).expect("it is a member");
        }
        let new = state.members[&NodeName::from("n2")].meta;
        assert_eq!(new, state.last_replica, "the second call changed nothing");
        let next = state.meta_voters(&voters);
        assert!(next.contains(&new) && !next.contains(&old) && next.len() == 3);
        assert!(state.renew_meta(&"n9".into(), old).is_err());
    }
}

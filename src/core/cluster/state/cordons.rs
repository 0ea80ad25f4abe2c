//! Cordons, which put a node into maintenance mode.
//!
//! A cordoned node keeps its replicas, votes and serves clients, so a cordon moves no data. The node
//! gives up its leaderships, and is not replaced automatically however long it is down.

use super::{ClusterState, NodeLifecycle, NodeName, ReplicaNumber, Shard, TransitionError, refuse};

impl ClusterState {
    /// True if an operator has cordoned the node.
    pub fn is_cordoned(&self, name: &NodeName) -> bool {
        self.cordons.contains(name)
    }

    /// Cordons a node. Idempotent. `meta_voters` lists the voters of the meta group, which the
    /// cluster state does not record.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist or is lost, or if the node is the last uncordoned voter of a group.
    pub fn cordon(
        &mut self,
        name: &NodeName,
        meta_voters: &[ReplicaNumber],
    ) -> Result<(), TransitionError> {
        let node = self.node(name)?;
        if self.is_cordoned(name) {
            return Ok(());
        }
        if node.life == NodeLifecycle::Lost {
            return refuse(format!(
                "node {name} cannot be cordoned, because it was down for so long that it is already being replaced"
            ));
        }

        if let Some(group) = self.group_that_needs(name, meta_voters) {
            return refuse(format!(
                "node {name} cannot be cordoned, because no other node could lead {group}; uncordon another node, or add nodes and replicas"
            ));
        }

        self.cordons.insert(name.clone());
        Ok(())
    }

    /// Removes a node's cordon. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist.
    pub fn uncordon(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        self.node(name)?;
        self.cordons.remove(name);
        Ok(())
    }

    /// Describes a group whose only uncordoned voter is on the node `name`.
    fn group_that_needs(&self, name: &NodeName, meta_voters: &[ReplicaNumber]) -> Option<&str> {
        let is_uncordoned = |node: &&NodeName| !self.is_cordoned(node);
        let needs_node = |shard: &Shard| {
            let voters = shard.intact_voters().map(|replica| &shard.voters[&replica]);
            voters.filter(is_uncordoned).eq([name])
        };
        if self.numbered().any(|(_, shard)| needs_node(shard)) {
            return Some("one of its shards");
        }

        let voters = self.members.iter().filter(|(_, node)| meta_voters.contains(&node.meta));
        voters.map(|(node, _)| node).filter(is_uncordoned).eq([name]).then_some("the meta group")
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{founded, settle};
    use super::*;

    const META_VOTERS: [ReplicaNumber; 3] = [1, 2, 3];

    #[test]
    fn cordon_moves_no_data_and_suspends_replacement() {
        let mut state = founded(&["n1", "n2", "n3", "n4"]);
        let before = state.clone();
        let name = NodeName::from("n2");

        state.cordon(&name, &META_VOTERS).expect("other nodes can lead");
        assert!(state.is_cordoned(&name) && state.is_settled());
        assert!(state.give_up(&name).is_err());
        assert!(String::from_utf8_lossy(&state.to_json()).contains(r#""cordons":["n2"]"#));
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state.clone()));

        state.uncordon(&name).expect("a member");
        assert_eq!(state, before);
        state.give_up(&name).expect("three nodes remain");
        assert!(state.cordon(&name, &META_VOTERS).is_err(), "the node is lost");
    }

    #[test]
    fn cordon_ends_when_the_node_leaves() {
        let mut state = founded(&["n1", "n2", "n3", "n4"]);
        let name = NodeName::from("n2");
        state.cordon(&name, &META_VOTERS).expect("other nodes can lead");

        state.remove(&name).expect("an operator may remove a cordoned node");
        settle(&mut state);
        assert!(!state.is_cordoned(&name));
    }

    #[test]
    fn last_uncordoned_voter_cannot_be_cordoned() {
        let mut state = founded(&["n1", "n2", "n3"]);
        let error = state.cordon(&"n1".into(), &[1]).expect_err("the only meta voter");
        assert!(error.0.contains("the meta group"), "{error}");

        for name in ["n1", "n2", "n2"] {
            state.cordon(&name.into(), &META_VOTERS).expect("n3 can lead");
        }
        let error = state.cordon(&"n3".into(), &META_VOTERS).expect_err("the last voter");
        assert!(error.0.contains("one of its shards"), "{error}");
    }

    #[test]
    fn cordon_needs_a_member() {
        let mut state = founded(&["n1", "n2", "n3"]);
        assert!(state.cordon(&"n9".into(), &META_VOTERS).is_err());
        assert!(state.uncordon(&"n9".into()).is_err());
    }
}

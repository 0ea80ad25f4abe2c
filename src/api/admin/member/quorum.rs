//! Decides whether every group keeps its quorum if a node stops.

use std::collections::BTreeSet;

use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_db::raft::types::{GroupId, NodeName, ReplicaId};

/// What this node has observed of the voters.
pub(super) struct Availability {
    /// The members that are up.
    pub(super) reached: BTreeSet<NodeName>,
    /// The voters that cannot acknowledge a write until they have caught up.
    pub(super) lagging: BTreeSet<(GroupId, NodeName)>,
}

/// The node of a voter, and whether its replica has lost its data.
type Voter<'a> = (&'a NodeName, bool);

impl Availability {
    /// Fails if a group of the node `name` has no quorum without it. Other cordoned nodes count as
    /// stopped, because an operator may stop them at any time.
    pub(super) fn check_stoppable(
        &self,
        state: &ClusterState,
        name: &NodeName,
        meta_voters: &[ReplicaId],
    ) -> Result<(), TransitionError> {
        let mut causes = BTreeSet::new();
        let mut loses_quorum = |group: GroupId, voters: Vec<Voter<'_>>| {
            let others = voters.iter().filter(|(node, _)| *node != name);
            let absent: Vec<_> = others.filter_map(|it| self.absence(state, group, *it)).collect();
            let is_lost = voters.iter().any(|(node, _)| *node == name)
                && 2 * (absent.len() + 1) >= voters.len();
            if is_lost {
                causes.extend(absent);
            }
            is_lost
        };

        let mut groups = Vec::new();
        let members = state.members.iter().filter(|(_, node)| meta_voters.contains(&node.meta));
        if loses_quorum(GroupId::META, members.map(|(node, _)| (node, false)).collect()) {
            groups.push("the meta group".to_owned());
        }
        let affected = state.serving().filter(|(id, shard)| {
            let voters = shard.voters.iter().map(|(id, node)| (node, shard.void.contains(id)));
            loses_quorum(GroupId(id.0), voters.collect())
        });
        match affected.count() {
            0 => {}
            count => groups.push(format!("{count} of {} shards", state.serving().count())),
        }
        if groups.is_empty() {
            return Ok(());
        }

        let advice = if causes.is_empty() {
            "a group needs three voters to tolerate a failure; add nodes or replicas first"
                .to_owned()
        } else {
            let causes = causes.into_iter().collect::<Vec<_>>().join(", ");
            format!("{causes}; keep {name} running until the other voters are back in service")
        };
        Err(TransitionError(format!(
            "stopping {name} would leave {} without a quorum, because {advice}, or accept the outage with `kvstore node cordon {name} --force`",
            groups.join(" and ")
        )))
    }

    /// Says why a voter of `group` may not count towards a quorum.
    fn absence(&self, state: &ClusterState, group: GroupId, voter: Voter<'_>) -> Option<String> {
        let (node, has_lost_data) = voter;
        let cause = if !self.reached.contains(node) {
            "down"
        } else if state.is_cordoned(node) {
            "cordoned and may be stopped too"
        } else if has_lost_data || self.lagging.contains(&(group, node.clone())) {
            "catching up"
        } else {
            return None;
        };
        Some(format!("{node} is {cause}"))
    }
}

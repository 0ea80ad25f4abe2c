//! Carries on the changes of the shards that this node leads.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::{ClusterState, ReplicaChange, Replicas, Shard};
use crate::error::Result;
use crate::node::Node;
use crate::node::meta::Meta;
use crate::raft::replica::{Replica, Step, TargetMembership};
use crate::raft::types::{ReplicaId, StoredMembership};
use crate::types::ShardId;

/// Pause between two steps of a change.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// Pause between two rounds when no shard changes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Carries on the changes of the shards that this node leads.
pub(crate) async fn move_replicas(node: Arc<Node>) {
    loop {
        let version = node.meta().version();
        let mut busy = false;
        if let Some(state) = node.meta().state() {
            let led = node.replicas().into_iter().filter(|replica| replica.is_leader());
            let due: Vec<_> = led.filter(|replica| is_due(replica, &state)).collect();
            busy = !due.is_empty();
            // Changes of the state come one after the other; the groups work at the same time.
            let steps = due.iter().map(|replica| carry_on(node.meta(), replica));
            for (replica, outcome) in due.iter().zip(join_all(steps).await) {
                if let Err(error) = outcome {
                    tracing::debug!(group = %replica.group(), %error, "its members do not change now");
                }
            }
        }
        if busy {
            sleep(STEP_INTERVAL).await;
        } else {
            let _ = timeout(LOOK_INTERVAL, node.meta().changed(version)).await;
        }
    }
}

/// True if the leader of a group has a change to carry on, or something to report.
fn is_due(replica: &Replica, state: &ClusterState) -> bool {
    let Some(shard) = state.shard(ShardId(replica.group().0)) else { return false };
    let Some(membership) = replica.committed_membership() else { return true };
    shard.change.is_some() || index_of(&membership) > shard.as_of || has_strays(&membership)
}

/// True if the group has learners that no change names.
fn has_strays(membership: &StoredMembership) -> bool {
    membership.membership().learner_ids().next().is_some()
}

fn index_of(membership: &StoredMembership) -> u64 {
    membership.log_id().map_or(0, |log_id| log_id.index)
}

/// Does one step of a shard's change, then reports what its group has committed.
async fn carry_on(meta: &Meta, replica: &Replica) -> Result<()> {
    // A copy may be old, and a change that is over must not begin again.
    let state = meta.confirmed().await?;
    let id = ShardId(replica.group().0);
    let Some(shard) = state.shard(id) else { return Ok(()) };
    let Some(goal) = goal(replica, shard) else { return replica.end_joint().await };
    let reached = replica.step_towards(&goal).await? == Step::Reached;
    let Some(membership) = replica.committed_membership().filter(|_| reached) else {
        return Ok(());
    };
    let (voters, learners) = replicas(&membership);
    let as_of = index_of(&membership);
    if as_of > shard.as_of || shard.change.is_some() {
        meta.change(|state| {
            state.report(id, as_of, &voters, &learners);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The members that the group should have with the change; `None` while its membership is about to
/// change.
fn goal(replica: &Replica, shard: &Shard) -> Option<TargetMembership> {
    let membership = replica.committed_membership()?;
    let (voters, _) = replicas(&membership);
    let mut goal = TargetMembership { voters: voters.keys().copied().collect(), nodes: voters };
    let Some(ReplicaChange { add, remove, cancelled }) = &shard.change else { return Some(goal) };
    if *cancelled && add.is_none() {
        return Some(goal);
    }
    if let Some((replica, node)) = add {
        let votes = goal.voters.contains(replica);
        if *cancelled && !votes {
            return Some(goal);
        }
        goal.voters.insert(*replica);
        goal.nodes.insert(*replica, node.clone());
    }
    if let Some(replica) = remove {
        goal.voters.remove(replica);
        // The replica stays a member until the voters are exchanged.
    }
    Some(goal)
}

fn replicas(membership: &StoredMembership) -> (Replicas, Replicas) {
    let membership = membership.membership();
    let voters: Vec<ReplicaId> = membership.voter_ids().collect();
    let all = membership.nodes().map(|(replica, node)| (*replica, node.clone()));
    all.partition(|(replica, _)| voters.contains(replica))
}

//! Executes the planned membership changes of the shards that this node leads, using Raft learners
//! and joint consensus, and reports the results to the meta group.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, ReplicaChange, Replicas, Shard};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use tokio::time::{sleep, timeout};

use super::move_checks::{Clearance, MoveChecks};
use crate::node::Node;
use crate::raft::replica::{Replica, Step, TargetMembership};
use crate::raft::types::{ReplicaId, StoredMembership};

/// Pause between two steps of a Raft membership change.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// Polling interval while no shard has a membership change in progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Advances the membership changes of the shards that this node leads, until the task is cancelled.
pub(crate) async fn move_replicas(node: Arc<Node>) {
    let checks = MoveChecks::default();
    loop {
        let version = node.meta().version();
        let mut busy = false;
        if let Some(state) = node.meta().state() {
            let led = node.replicas().into_iter().filter(|replica| replica.is_leader());
            let due: Vec<_> = led.filter(|replica| is_due(replica, &state)).collect();
            busy = !due.is_empty();
            checks.retain(&due);

            // The groups advance concurrently, although their cluster state updates are serialized.
            let steps = due.iter().map(|replica| advance_change(&node, replica, &checks));
            for (replica, outcome) in due.iter().zip(join_all(steps).await) {
                if let Err(error) = outcome {
                    tracing::debug!(group = %replica.group(), %error, "membership change failed; will retry");
                }
            }
        }

        if busy {
            sleep(STEP_INTERVAL).await;
        } else {
            let _ = timeout(POLL_INTERVAL, node.meta().changed(version)).await;
        }
    }
}

/// Returns true if the group's leader has a membership change to advance or to report.
fn is_due(replica: &Replica, state: &ClusterState) -> bool {
    let Some(shard) = state.shard(ShardId(replica.group().0)) else { return false };
    let Some(membership) = replica.committed_membership() else { return true };
    shard.change.is_some() || index_of(&membership) > shard.as_of || has_strays(&membership)
}

/// Returns true if the group has learners. Unless a membership change is in progress, they are
/// leftovers of an earlier change.
fn has_strays(membership: &StoredMembership) -> bool {
    membership.membership().non_write_voter_ids().next().is_some()
}

fn index_of(membership: &StoredMembership) -> u64 {
    membership.log_id().map_or(0, |log_id| log_id.index)
}

/// Performs one step of a shard's membership change, then reports the committed membership.
async fn advance_change(node: &Arc<Node>, replica: &Replica, checks: &MoveChecks) -> Result<()> {
    let meta = node.meta();
    // Use a linearizable read, because a stale state could restart a completed change.
    let state = meta.confirmed().await?;
    let id = ShardId(replica.group().0);
    let Some(shard) = state.shard(id) else { return Ok(()) };
    let Some(goal) = goal(replica, shard) else { return replica.end_joint().await };
    if may_drop_last_intact_copy(node, replica, shard, &goal) {
        return Ok(());
    }

    match checks.clearance(node, replica, &state, shard) {
        Clearance::Proceed => {}
        Clearance::KeepVoters => {
            let voters = replica.voters().into_iter().collect();
            return replica.step_towards(&TargetMembership { voters, ..goal }).await.map(drop);
        }
        Clearance::Discard(learner) => {
            return meta.change(|state| state.renew_replica(id, learner)).await;
        }
    }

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

/// Returns true if a corrupt leader would remove another live replica without creating a new one, as
/// after a decrease of the replication factor. The removal waits until the leader is repaired.
fn may_drop_last_intact_copy(
    node: &Node,
    leader: &Replica,
    shard: &Shard,
    goal: &TargetMembership,
) -> bool {
    let Some(ReplicaChange { add: None, remove: Some(removed), cancelled: false }) = &shard.change
    else {
        return false;
    };

    *removed != leader.id()
        && !shard.void.contains(removed)
        && node.corruption.has_known_corruption(leader)
        && goal.nodes.get(removed).is_some_and(|host| node.settings().transport.reaches(host))
}

/// Returns the membership that the group should have after the change, or `None` while a membership
/// change is uncommitted.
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
        // Keep the replica in `goal.nodes`: it stays a member until the voter set has changed.
    }
    Some(goal)
}

fn replicas(membership: &StoredMembership) -> (Replicas, Replicas) {
    let membership = membership.membership();
    let voters: Vec<ReplicaId> = membership.voter_ids().collect();
    let all = membership.nodes().map(|(replica, node)| (*replica, node.clone()));
    all.partition(|(replica, _)| voters.contains(replica))
}

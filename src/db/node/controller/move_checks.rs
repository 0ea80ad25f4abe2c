//! Delays the removal of a healthy voter until a consistency check finds that the shard's voters agree.
//!
//! A new replica is a copy of the leader. If the leader has diverged, replacing a healthy voter with
//! that copy would give the wrong state a majority. The check runs while the copy is transferred.
//! Repairs do not wait, because restoring the redundancy is more urgent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_core::cluster::{ClusterState, NodeLifecycle, NodeName, ReplicaChange, Shard};
use parking_lot::Mutex;
use tokio_util::sync::DropGuard;

use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::node::check::agreement::until_agreement;
use crate::raft::replica::Replica;
use crate::raft::types::{GroupId, ReplicaId, spawn};

/// What the leader may do about its shard's membership change.
pub(super) enum Clearance {
    Proceed,
    /// The leader may add the learner, but must keep the voters.
    KeepVoters,
    /// A voter was retired, and this learner may be a copy of it. Retiring the learner cancels the
    /// move, so that the repair can start.
    Discard(ReplicaId),
}

/// The checks of the moves that this node leads. The next leader checks again.
#[derive(Default)]
pub(super) struct MoveChecks(Mutex<BTreeMap<GroupId, MoveCheck>>);

struct MoveCheck {
    change: ReplicaChange,
    has_passed: Arc<AtomicBool>,
    _cancellation: DropGuard,
}

impl MoveChecks {
    /// Cancels the checks of all groups except those of `leaders`.
    pub(super) fn retain(&self, leaders: &[Arc<Replica>]) {
        self.0.lock().retain(|group, _| leaders.iter().any(|leader| leader.group() == *group));
    }

    /// Starts the check if the shard's change needs one.
    pub(super) fn clearance(
        &self,
        node: &Arc<Node>,
        leader: &Replica,
        state: &ClusterState,
        shard: &Shard,
    ) -> Clearance {
        let group = leader.group();
        let mut checks = self.0.lock();
        let check = checks.remove(&group).filter(|it| Some(&it.change) == shard.change.as_ref());
        let change = shard.change.as_ref().filter(|_| needs_check(node, leader, state, shard));
        let Some(change) = change else { return Clearance::Proceed };

        let has_passed = check.as_ref().is_some_and(|it| it.has_passed.load(Ordering::Relaxed));
        if let Some((learner, _)) = change.add
            && !has_passed
            && !shard.void.is_empty()
        {
            return Clearance::Discard(learner);
        }

        checks.insert(group, check.unwrap_or_else(|| MoveCheck::start(node, group, change)));
        if has_passed { Clearance::Proceed } else { Clearance::KeepVoters }
    }
}

impl MoveCheck {
    fn start(node: &Arc<Node>, group: GroupId, change: &ReplicaChange) -> Self {
        let has_passed = Arc::new(AtomicBool::new(false));
        let cancellation = node.stopping.child_token();

        let node = Arc::clone(node);
        let result = Arc::clone(&has_passed);
        spawn(cancellation.clone().run_until_cancelled_owned(async move {
            let log = |obstacle: String| tracing::warn!("a replica move waits, because {obstacle}");
            until_agreement(&node, group, log).await;
            result.store(true, Ordering::Relaxed);
        }));

        Self { change: change.clone(), has_passed, _cancellation: cancellation.drop_guard() }
    }
}

fn needs_check(node: &Node, leader: &Replica, state: &ClusterState, shard: &Shard) -> bool {
    let Some(ReplicaChange { remove: Some(removed), cancelled: false, .. }) = shard.change else {
        return false;
    };

    let is_lost =
        |name: &NodeName| state.members.get(name).is_none_or(|it| it.life == NodeLifecycle::Lost);
    let is_repair = shard.void.contains(&removed)
        || shard.voters.values().any(is_lost)
        || shard.voters.get(&removed).is_some_and(|host| node.meta().route().avoids(host));

    // A leader that is being removed transfers leadership first, and its successor runs the check.
    !is_repair
        && removed != leader.id()
        && leader.voters().contains(&removed)
        && shard.voters.len() > 1
        && !injected_bugs::is(Bug::UncheckedMove)
        && !injected_bugs::is(Bug::RemovalWithoutQuorum)
}

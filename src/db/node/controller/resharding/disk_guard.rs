//! Cancels a resharding before its copy takes the disk space that clients need.
//!
//! Each node with a target guards its own disk, because the copy also occupies space while it has no
//! coordinator. A shortage first pauses the copy (`raft/copy_space.rs`). A cancellation also stops
//! automatic splits, so the copy does not fill the disk again.

use std::time::Duration;

use kvstore_core::cluster::ClusterState;
use tokio::time::{Instant, sleep, timeout};

use super::{Plan, until_state};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::raft::copy_space::CopySpace;
use crate::raft::types::GroupId;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a paused copy waits for log compaction and garbage collection to free space.
const SHORTAGE_MAX: Duration = Duration::from_secs(5);

/// How long the change logs stay exempt from trimming while a cancelled copy is being erased.
const ERASURE_TIME_MAX: Duration = Duration::from_secs(5);

/// Guards the disk during each resharding.
pub(super) async fn run(node: &Node) {
    let guarded = |state: &ClusterState| {
        let is_enabled = !injected_bugs::is(Bug::CopyTakesClientSpace);
        Plan::of(state).filter(|plan| is_enabled && holds_target(node, *plan, state))
    };

    loop {
        until_state(node, |state| guarded(state).is_some()).await;
        let Some(plan) = node.meta().state().and_then(|state| guarded(&state)) else { continue };

        tokio::select! {
            biased;
            () = until_state(node, |state| guarded(state) != Some(plan)) => {}
            () = cancel_on_shortage(node, plan) => {}
        }

        let _ = timeout(ERASURE_TIME_MAX, until_erased(node, plan)).await;
        node.settings.room.end_copy();
    }
}

fn holds_target(node: &Node, plan: Plan, state: &ClusterState) -> bool {
    let mut targets = plan.targets.ids().filter_map(|id| state.shard(id));
    targets.any(|shard| shard.voters.values().any(|voter| voter == node.name()))
}

/// Polls the disk until the future is dropped.
async fn cancel_on_shortage(node: &Node, plan: Plan) {
    let mut sufficient_at = Instant::now();
    loop {
        match node.settings.room.guard_copy(plan.targets) {
            CopySpace::Sufficient => sufficient_at = Instant::now(),
            CopySpace::Short if sufficient_at.elapsed() < SHORTAGE_MAX => {}
            CopySpace::Short | CopySpace::Critical => {
                Box::pin(cancel(node, plan)).await;
                sleep(node.settings.election_timeout).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn cancel(node: &Node, plan: Plan) {
    let reason = format!("the disk of node {} was nearly full", node.name());
    tracing::error!(
        spare_bytes = node.settings.room.spare_bytes(),
        "cancelling the split because {reason}; free disk space, then run `kvstore cluster split`"
    );

    if let Err(error) = plan.change(node, |state| state.cancel_split(&reason)).await {
        tracing::warn!(%error, "cannot cancel the split");
    }
}

/// Waits until the space of a cancelled copy is free. Returns immediately after a switch.
async fn until_erased(node: &Node, plan: Plan) {
    let is_cancelled = || node.meta().state().is_some_and(|it| it.split_cancellation().is_some());
    let has_targets = || plan.targets.ids().any(|id| node.replica(GroupId(id.0)).is_some());
    let disk = &node.settings.room;

    while is_cancelled() && (has_targets() || disk.spare_bytes() < disk.copy_margin()) {
        sleep(POLL_INTERVAL).await;
    }
    // Refresh the cached pressure, which would otherwise still trim the change logs.
    disk.pressure();
}

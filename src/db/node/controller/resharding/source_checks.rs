//! The consistency checks that the coordinator runs on the sources. Scheduled checks pause during a
//! resharding, so nothing else would repair a diverged source.

use super::Plan;
use crate::node::Node;
use crate::node::check::agreement::until_agreement;
use crate::raft::types::GroupId;

/// Waits until the replicas of each source with a recorded mismatch agree, and publishes the obstacle.
pub(super) async fn resolve_mismatches(node: &Node, plan: Plan) {
    for position in mismatched_sources(node) {
        let publish = |obstacle: String| {
            tracing::warn!("the resharding waits, because {obstacle}");
            node.resharder.update_status(|status| status.progress.last_error = Some(obstacle));
        };
        until_agreement(node, GroupId(plan.sources.id(position).0), publish).await;
    }
}

pub(super) fn mismatched_sources(node: &Node) -> Vec<u32> {
    let Some(state) = node.meta().state() else { return Vec::new() };
    state.mismatches().filter_map(|(shard, _)| Some(shard?.0)).collect()
}

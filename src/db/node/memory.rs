//! Publishes this node's memory in the cluster state, and follows that of the smallest member.
//!
//! Every member counts, because any member may receive a replica and then replay its log.

use std::sync::Arc;

use tokio::time::sleep;

use super::Node;

/// Runs until the node stops.
pub(super) async fn exchange_sizes(node: Arc<Node>) {
    let memory = &node.settings.budget.entries;
    let own = memory.scarce_bytes();

    loop {
        let version = node.meta.version();
        let state = node.meta.state();
        memory.set_smallest(state.as_ref().and_then(|state| state.smallest_memory()));

        if state.is_some_and(|state| state.lacks_memory_record(node.name(), own)) {
            let published = node.meta.change(|state| {
                state.record_memory(node.name(), own);
                Ok(())
            });
            if let Err(error) = published.await {
                tracing::debug!(%error, "cannot publish the node's memory yet");
                sleep(node.settings.election_timeout).await;
                continue;
            }
        }
        node.meta.changed(version).await;
    }
}

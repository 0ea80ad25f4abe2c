//! Publishes this node's memory in the cluster state, and follows that of the smallest member.
//!
//! Every member counts, because any member may receive a replica and then replay its log.

use std::sync::Arc;

use tokio::time::sleep;

use super::Host;

/// Runs until the node stops.
pub(super) async fn exchange_sizes(host: Arc<Host>) {
    let memory = &host.settings.budget.entries;
    let own = memory.scarce_bytes();

    loop {
        let version = host.meta.version();
        let state = host.meta.state();
        memory.set_smallest(state.as_ref().and_then(|state| state.smallest_memory()));

        if state.is_some_and(|state| state.lacks_memory_record(host.name(), own)) {
            let published = host.meta.change(|state| {
                state.record_memory(host.name(), own);
                Ok(())
            });
            if let Err(error) = published.await {
                tracing::debug!(%error, "cannot publish the node's memory yet");
                sleep(host.settings.election_timeout).await;
                continue;
            }
        }
        host.meta.changed(version).await;
    }
}

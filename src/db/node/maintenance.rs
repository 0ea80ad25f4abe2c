//! Keeps the connections to all peers open.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::Node;

/// Interval between two checks of the connections.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Keeps a connection open to every other member. Raft followers do not connect to each other,
    /// so they could not otherwise detect which nodes are down.
    pub(super) async fn maintain_connections(self: Arc<Self>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let Some(state) = self.meta.state() else { continue };
            for node in state.members.keys().filter(|node| **node != self.settings.node) {
                // As a side effect, `reaches` opens a connection if there is none.
                self.settings.transport.reaches(node);
            }
        }
    }
}

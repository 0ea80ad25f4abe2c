//! Periodic background tasks: leader balancing, and keeping peer connections open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Node;
use crate::raft::types::GroupId;
use crate::types::ShardId;

/// Interval between two runs of a periodic maintenance task.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node leads a group before it transfers leadership to the group's preferred leader.
/// The delay lets a preferred leader that has just restarted catch up first.
const MOVE_AFTER: Duration = Duration::from_secs(5);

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

    /// Transfers leadership of the groups that this node leads to their preferred nodes, one group
    /// at a time.
    pub(super) async fn balance_leaders(self: Arc<Self>) {
        let mut since: BTreeMap<GroupId, Instant> = BTreeMap::new();
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let Some(state) = self.meta.state() else { continue };
            let now = Instant::now();
            for replica in self.replicas() {
                let id = replica.group();
                let preferred = state.preferred_leader(ShardId(id.0));
                let Some(preferred) = preferred.filter(|node| **node != self.settings.node) else {
                    since.remove(&id);
                    continue;
                };
                if !replica.is_leader() {
                    since.remove(&id);
                    continue;
                }
                let begun = *since.entry(id).or_insert(now);
                if now.duration_since(begun) < MOVE_AFTER {
                    continue;
                }
                since.insert(id, now);
                if let Err(error) = replica.hand_over_to(preferred).await {
                    tracing::debug!(group = %id, %error, "leadership transfer failed; will retry");
                }
            }
        }
    }
}

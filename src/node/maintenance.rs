//! Periodic background tasks: Raft log compaction, leader balancing, and keeping peer connections
//! open.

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

/// Maximum number of snapshots per log compaction pass, so that not all groups flush at once.
const SNAPSHOTS_AT_A_TIME: usize = 2;

impl Node {
    /// Takes snapshots and compacts the logs up to them.
    ///
    /// A group takes a snapshot once it has written enough since its last snapshot. If the shared
    /// log is too large, the group with the oldest entries also takes a snapshot, and retains none
    /// of the entries that the snapshot covers.
    pub(super) async fn compact_logs(self: Arc<Self>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.log.trim();
            let replicas = self.replicas.load_full();
            let grown = replicas
                .values()
                .filter(|replica| replica.state().unflushed().bytes >= self.limits.snapshot_bytes);
            let mut due: Vec<_> = grown.take(SNAPSHOTS_AT_A_TIME).collect();
            let laggard = self.log.laggard(self.limits.log_bytes);
            if let Some(replica) = laggard.and_then(|laggard| replicas.get(&laggard))
                && due.iter().all(|other| other.group() != replica.group())
            {
                due.push(replica);
            }
            for (id, replica) in &*replicas {
                let keep = if laggard == Some(*id) { 0 } else { self.settings.log_keep };
                replica.purge(keep).await;
            }
            for replica in due {
                replica.snapshot().await;
            }
        }
    }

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

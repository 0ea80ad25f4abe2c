//! Scrubs the replicas whose files are suspected of corruption (`raft/state/suspicion.rs`), and
//! passes the findings to the repair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_storage::engine;
use tokio::time::{Instant, sleep};

use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::raft::Replica;
use crate::raft::blocking::blocking;
use crate::raft::types::GroupId;

/// Interval between two searches for suspected replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a scrub, as a multiple of its duration. It limits the cost of a suspicion that
/// keeps returning, for example because a follower has no space for its snapshot.
const PAUSE_FACTOR: u32 = 10;

/// The bounds of that pause.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_hours(1);

impl Node {
    /// Scrubs suspected replicas, one at a time, until the task is cancelled.
    pub(in crate::node) async fn scrub_suspected_replicas(self: Arc<Self>) {
        if injected_bugs::is(Bug::IgnoredSuspicion) {
            return;
        }

        let mut paused_until = BTreeMap::<GroupId, Instant>::new();
        loop {
            sleep(POLL_INTERVAL).await;
            paused_until.retain(|_, until| *until > Instant::now());

            // Take the ids only, because a reference would delay the removal of an erased replica.
            let groups: Vec<_> = self.replicas.load().keys().copied().collect();
            for group in groups {
                let Some(replica) = self.replica(group) else { continue };
                if paused_until.contains_key(&group) || !replica.state().suspicion.take() {
                    continue;
                }

                let started = Instant::now();
                self.check_suspicion(&replica).await;
                let pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
                paused_until.insert(group, Instant::now() + pause);
            }
        }
    }

    async fn check_suspicion(&self, replica: &Replica) {
        let group = replica.group();
        match self.scrub(replica).await {
            Ok(()) => {}
            Err(error) if error.is_data_loss() => {
                replica.state().suspicion.confirm();
                self.record_corruption(group, replica.id(), error.to_string());
            }
            Err(error) => tracing::warn!(%group, %error, "cannot verify the local replica's files"),
        }
    }

    /// Verifies the replica's checksums at `kvstore.check.rate`. Ends early if the replica is erased.
    async fn scrub(&self, replica: &Replica) -> engine::Result<()> {
        let Some(mut scrub) = replica.state().engine().scrub() else { return Ok(()) };
        while self.replica_with_id(replica.group(), replica.id()).is_ok() {
            let started = Instant::now();
            let Some(bytes) = blocking(|| scrub.step())? else { break };
            self.pace_check(started, bytes).await;
        }
        Ok(())
    }
}

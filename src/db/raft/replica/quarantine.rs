//! The boot quarantine: a restarted replica neither votes nor starts an election until any leader
//! lease that it granted before the restart has expired.
//!
//! The replica granted its last lease before it was started again, so the time that it spends
//! replaying its log counts towards the quarantine.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep_until};

use super::Replica;

impl Replica {
    /// Ends the quarantine once it has run its full length since `started`.
    pub(super) async fn end_quarantine(self: Arc<Self>, started: Instant) {
        let replay_was_slow = started.elapsed() > self.settings.heartbeat_interval;
        sleep_until(started + self.settings.quarantine()).await;
        self.quarantined.store(false, Ordering::Release);

        let Ok(raft) = self.raft() else { return };
        raft.runtime_config().elect(true);
        // openraft starts its election timer only after the replay, so do not wait for that timer.
        // The election begins with a pre-vote, which cannot disrupt a healthy leader.
        if replay_was_slow && !self.is_led() {
            // This only fails if openraft has stopped.
            let _ = raft.trigger().elect(true).await;
        }
    }
}

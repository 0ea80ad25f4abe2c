//! Pauses openraft's timer ticks while a group is quiesced, or while its core task is stalled.
//!
//! Ticks queue up in the core task's notification channel, which holds 65,536 messages. A disk that
//! hangs for about 4,400 election timeouts would fill the channel. The core task also sends to that
//! channel, for example after saving a vote, so it would deadlock when the disk recovers.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::timeout;

use super::Replica;
use crate::injected_bugs::{self, Bug};
use crate::raft::types::next_heartbeat;

/// The interval between probes of the core task, and their timeout, in election timeouts. There are
/// 15 ticks per election timeout, so about 3,000 can queue up.
const PROBE_TIMEOUTS: u32 = 100;

impl Replica {
    pub(super) async fn pause_ticks_during_stalls(self: Arc<Self>) {
        let Ok(raft) = self.raft() else { return };
        let interval = self.settings.election_timeout * PROBE_TIMEOUTS;

        while self.check_alive().is_ok() && !injected_bugs::is(Bug::UnboundedTicks) {
            next_heartbeat(interval).await;

            let mut probe = pin!(raft.with_raft_state(|_| ()));
            if timeout(interval, &mut probe).await.is_err() {
                self.set_core_stalled(true);
                // An error means that openraft has stopped, which also ends the loop.
                let _ = probe.await;
                self.set_core_stalled(false);
            }
        }
    }

    fn set_core_stalled(&self, is_stalled: bool) {
        *self.is_core_stalled.lock() = is_stalled;
        self.update_ticks();
    }

    /// Turns the ticks on or off. Call this after either reason for a pause has changed.
    pub(super) fn update_ticks(&self) {
        let Ok(raft) = self.raft() else { return };
        // The lock orders concurrent updates, so that the last update sees both changes.
        let is_stalled = self.is_core_stalled.lock();
        raft.runtime_config().tick(!*is_stalled && !self.is_asleep());
    }
}

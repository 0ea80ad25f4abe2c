//! Drains a group's writes before its leadership is transferred.
//!
//! A leader stops serving as soon as it starts a transfer, and the successor can take over only with
//! the whole log. If entries are still in flight over a narrow link, the transfer fails, and the
//! group has no leader until an election. The leader therefore pauses its proposals first, and keeps
//! leading if the successor does not catch up.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Node;
use crate::injected_bugs::{self, Bug};
use crate::raft::Replica;
use crate::raft::types::NodeName;

/// Interval between two checks of the successor's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Node {
    /// Transfers leadership to `successor`, unless that would pause the group's writes for long.
    pub(super) async fn transfer_if_prompt(&self, replica: &Replica, successor: &NodeName) {
        if injected_bugs::is(Bug::UndrainedTransfer) {
            return transfer(replica, successor).await;
        }

        // Time the current backlog first, while writes continue.
        let limit = self.settings.election_timeout;
        let last_index = replica.last_index();
        if holds_within(limit, || replica.has_replicated(successor, last_index)).await {
            self.drain_and_transfer(replica, successor, &[], limit * 2).await;
        }
    }

    /// Pauses proposals, waits up to `limit` for the writes in flight, and transfers leadership to
    /// `successor`, or to one of `alternatives` if `successor` lags. Returns false if no transfer
    /// was started.
    pub(super) async fn drain_and_transfer(
        &self,
        replica: &Replica,
        successor: &NodeName,
        alternatives: &[NodeName],
        limit: Duration,
    ) -> bool {
        let route = self.route(replica.group()).expect("every local replica has a route");
        let _paused = tokio::select! {
            biased;
            paused = route.pause() => paused,
            // The pause also blocks forwarding, so it must end if another node takes over.
            _ = holds_within(limit, || !replica.is_leader()) => return false,
        };

        let has_log = |node: &&NodeName| replica.has_replicated(node, replica.last_index());
        holds_within(self.settings.election_timeout, || has_log(&successor)).await;
        let Some(successor) = std::iter::once(successor).chain(alternatives).find(has_log) else {
            return false;
        };

        transfer(replica, successor).await;
        true
    }
}

/// Transfers leadership to `successor` without draining.
pub(super) async fn transfer(replica: &Replica, successor: &NodeName) {
    if let Err(error) = replica.hand_over_to(successor).await {
        tracing::debug!(group = %replica.group(), %error, "leadership transfer failed; will retry");
    }
}

/// Waits until `condition` holds. Returns false if that takes longer than `limit`.
async fn holds_within(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let poll = async move {
        while !condition() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(limit, poll).await.is_ok()
}

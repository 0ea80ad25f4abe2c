//! Heartbeats: a leader sends them to the other replicas, and falls silent when no quorum answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use tokio::time::Instant;

use super::Replica;
use crate::raft::types::{ReplicaId, next_heartbeat};

impl Replica {
    /// Sends heartbeats while this replica leads. A leader falls silent if a quorum has not
    /// answered for the length of its lease.
    ///
    /// The others may hear a leader that hears nobody. Its heartbeats would keep them from electing
    /// another one. So would its entries, which openraft repeats again and again.
    ///
    /// openraft could time the heartbeats as well. Here all groups of a node send them at the same
    /// moment. So heartbeats for one node share a message, and both nodes wake once for all groups.
    pub(super) async fn send_heartbeats(self: Arc<Self>, silent: Arc<AtomicBool>) {
        let Ok(raft) = self.raft() else { return };
        let mut leads_since = None;
        let mut last_reign = None;
        let mut last_pulse = None;
        loop {
            next_heartbeat(self.settings.heartbeat_interval).await;
            if self.is_asleep() {
                self.now();
                silent.store(false, Ordering::Release);
                self.awake().await;
                last_pulse = Some(self.heard.at());
            }
            // A replica that has seen the group's clock lately can go on with it as leader.
            self.now();
            let unanswered = {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let leads = metrics.state == ServerState::Leader;
                if leads && last_reign.replace(metrics.current_term) != Some(metrics.current_term) {
                    self.settings.metrics.leader_changes.inc();
                }
                let alone = metrics.membership_config.voter_ids().count() <= 1;
                if leads && alone {
                    Some(Duration::ZERO)
                } else if leads {
                    let since = *leads_since.get_or_insert_with(Instant::now);
                    let acked = metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed());
                    let acked = acked.unwrap_or_else(|| since.elapsed());
                    Some(last_pulse.map_or(acked, |pulse| acked.min(pulse.elapsed())))
                } else {
                    leads_since = None;
                    None
                }
            };
            if let Some(heard) = unanswered.and_then(|ago| Instant::now().checked_sub(ago)) {
                // For a leader, `heard` is the last acknowledgement by a quorum.
                self.heard.note(heard);
            }
            self.heard.look(self.settings.patience());
            let beyond = unanswered.and_then(|ago| ago.checked_sub(self.settings.election_timeout));
            let is_silent = beyond.is_some_and(|beyond| {
                let turn = beyond.as_millis() / self.settings.silence().as_millis().max(1);
                turn.is_multiple_of(2)
            });
            silent.store(is_silent, Ordering::Release);
            if unanswered.is_some() && raft.trigger().heartbeat().await.is_err() {
                // openraft's task has ended.
                return;
            }
        }
    }

    /// The replicas that answered this leader's heartbeats within `within`, including itself. Empty
    /// if it does not lead.
    pub fn answering(&self, within: Duration) -> BTreeSet<ReplicaId> {
        if !self.is_leader() {
            return BTreeSet::new();
        }
        self.with_metrics(|metrics| {
            let heard = metrics.heartbeat.iter().flatten().filter_map(|(replica, at)| {
                at.as_ref().is_some_and(|at| at.elapsed() <= within).then_some(*replica)
            });
            heard.chain([self.id]).collect()
        })
    }
}

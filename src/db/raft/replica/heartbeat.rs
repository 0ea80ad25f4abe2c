//! Sends a leader's heartbeats, and suppresses them while the leader has no quorum so that the
//! other replicas can elect a new leader.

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
    /// Sends heartbeats while this replica is the leader. The leader goes silent (stops sending
    /// AppendEntries) if no quorum has responded for the length of its lease.
    ///
    /// Going silent handles asymmetric partitions, in which the followers receive the leader's
    /// messages but the leader gets no responses. Its heartbeats, and the entries that openraft
    /// keeps resending, would otherwise prevent the followers from electing a new leader.
    ///
    /// openraft could schedule the heartbeats itself. Scheduling them here makes all groups of a
    /// node send at the same instant, so heartbeats to one node share a message and both nodes wake
    /// only once.
    pub(super) async fn send_heartbeats(self: Arc<Self>, silent: Arc<AtomicBool>) {
        let Ok(raft) = self.raft() else { return };
        let mut leads_since = None;
        let mut last_leader_term = None;
        let mut last_led_term = None;
        let mut last_coalesced_heartbeat = None;

        loop {
            next_heartbeat(self.settings.heartbeat_interval).await;
            if self.is_asleep() {
                self.now();
                silent.store(false, Ordering::Release);
                self.awake().await;
                last_coalesced_heartbeat = Some(self.last_contact.at());
            }

            // Read the group's replicated clock regularly, so that this replica has a current
            // estimate of the group's time if it becomes leader.
            self.now();
            self.request_clock_sync();
            self.prioritize_snapshots();

            let unanswered = {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let leads = metrics.state == ServerState::Leader;
                if leads
                    && last_leader_term.replace(metrics.current_term) != Some(metrics.current_term)
                {
                    self.settings.metrics.leader_changes.inc();
                }
                if metrics.current_leader.is_some()
                    && last_led_term.replace(metrics.current_term) != Some(metrics.current_term)
                {
                    self.leaders_seen.fetch_add(1, Ordering::Relaxed);
                }

                let is_sole_voter = metrics.membership_config.voter_ids().count() <= 1;
                if leads && is_sole_voter {
                    Some(Duration::ZERO)
                } else if leads {
                    let since = *leads_since.get_or_insert_with(Instant::now);
                    let acked = metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed());
                    let acked = acked.unwrap_or_else(|| since.elapsed());
                    Some(last_coalesced_heartbeat.map_or(acked, |pulse| acked.min(pulse.elapsed())))
                } else {
                    leads_since = None;
                    None
                }
            };

            if let Some(heard) = unanswered.and_then(|ago| Instant::now().checked_sub(ago)) {
                // A leader's last contact time is the time at which a quorum last acknowledged it.
                self.last_contact.note(heard);
            }
            self.last_contact.update_leaderless(self.settings.patience());

            // Alternate between silence and sending, so that the leader notices a healed partition.
            let beyond = unanswered.and_then(|ago| ago.checked_sub(self.settings.election_timeout));
            let is_silent = beyond.is_some_and(|beyond| {
                let turn = beyond.as_millis() / self.settings.silence().as_millis().max(1);
                turn.is_multiple_of(2)
            });
            silent.store(is_silent, Ordering::Release);

            // A transfer stops the heartbeats, so after this time the followers hold an election.
            if unanswered.is_some_and(|ago| ago < self.settings.silence()) {
                self.redirect_failed_transfer(raft).await;
            }
            if unanswered.is_some() && raft.trigger().heartbeat().await.is_err() {
                // openraft's task has ended.
                return;
            }
        }
    }

    /// Returns this leader and the replicas that have recently responded to its heartbeats.
    /// `within` is the maximum age of a response. The set is empty if this replica is not the
    /// leader.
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

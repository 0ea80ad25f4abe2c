//! Raft's leadership transfer, and the choice of a successor.
//!
//! Raft requires only that the successor has the leader's log. However, a new leader serves no
//! request until it has also applied that log, which can take many seconds after a restart. The
//! leader therefore prefers a successor without such a backlog.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{sleep, timeout};

use super::leadership::Leader;
use super::{APPEND_ENTRIES_MAX, OpenRaft, RETRY_PAUSE, Replica};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{NodeName, ReplicaId};

/// Interval between probes of the successor while a leader steps down.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// A follower counts as caught up within this many applied entries of its leader, because followers
/// receive the commit index with a delay.
const APPLY_LAG_MAX: u64 = 4;

impl Replica {
    /// Transfers leadership to the replica on `node`, and waits until another replica is the
    /// leader.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this node is not the leader, if `node` has no voter of the group or is
    /// lagging, or if a third node takes over instead; NO_LEADER if the transfer times out.
    pub async fn hand_over_to(&self, node: &NodeName) -> Result<()> {
        let status = self.status();
        let precondition = |why: String| Err(Error::new(Reason::FailedPrecondition, why));
        if !status.leads {
            return precondition(format!("{}: this node is not the leader", self.group));
        }

        // A learner cannot be elected. openraft's leader would step down anyway, leaving the group
        // without a leader.
        let voters = self.voters();
        let target = status.replicas.iter().find(|(id, name)| *name == node && voters.contains(id));
        let Some((&target, _)) = target else {
            return precondition(format!("{}: {node} has no voting replica", self.group));
        };
        if target == self.id {
            return Ok(());
        }

        match status.lag.get(&target) {
            Some(Some(lag)) if *lag <= APPEND_ENTRIES_MAX && !self.needs_snapshot(target) => {}
            _ => {
                return precondition(format!(
                    "{}: the replica on {node} lags behind or is unreachable",
                    self.group
                ));
            }
        }

        self.wake_leader().await;
        self.raft()?
            .trigger()
            .transfer_leader(target)
            .await
            .map_err(|fatal| self.failed(&fatal))?;

        // Wait until another replica is the leader. The caller may stop this replica next, but the
        // election may still need its vote.
        let moved = async {
            loop {
                if let Some(Leader::There(_, leader)) = self.leader() {
                    return leader;
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        match timeout(self.settings.election_timeout * 2, moved).await {
            Ok(leader) if leader == *node => Ok(()),
            Ok(leader) => precondition(format!(
                "{}: {node} did not take over, and {leader} leads instead; check {node} with kvstore doctor, and try again",
                self.group
            )),
            Err(_) => {
                let message = format!("{}: leadership transfer to {node} timed out", self.group);
                Err(Error::new(Reason::NoLeader, message))
            }
        }
    }

    /// Offers the leadership to the next voter if the successor has not accepted it. This leader
    /// cannot resume its term instead, because the transfer has released the followers from its lease.
    pub(super) async fn redirect_failed_transfer(&self, raft: &OpenRaft) {
        let Some((term, tried)) = self.transfer_attempts.failure() else { return };
        if self.led_term() != Some(term) || injected_bugs::is(Bug::AbandonedTransfer) {
            return;
        }

        let rank =
            |node: &NodeName| (self.is_peer_degraded(node), tried.iter().position(|it| it == node));
        let Some(node) = self.transfer_candidates().into_iter().min_by_key(rank) else { return };
        let is_successor = |voter: &ReplicaId| self.node_of(*voter).as_ref() == Some(&node);
        let Some(successor) = self.voters().into_iter().find(is_successor) else { return };

        tracing::info!(group = %self.group, "leadership transfer was not accepted; trying {node}");
        // This only fails if openraft has stopped.
        let _ = raft.trigger().transfer_leader(successor).await;
    }

    /// Returns true if this leader has replicated its log up to `index` to the replica on `node`.
    pub(crate) fn has_replicated(&self, node: &NodeName, index: u64) -> bool {
        self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            metrics.replication.iter().flatten().any(|(id, matched)| {
                membership.get_node(id) == Some(node) && matched.is_some_and(|it| it.index >= index)
            })
        })
    }

    /// Returns the reachable voters that could take over from this leader, most up-to-date first.
    pub(crate) fn transfer_candidates(&self) -> Vec<NodeName> {
        let status = self.status();
        let voters = self.voters();
        let others =
            status.lag.iter().filter(|(id, _)| voters.contains(id) && !self.needs_snapshot(**id));
        let mut others: Vec<_> =
            others.filter_map(|(id, lag)| Some(((*lag)?, status.replicas.get(id)?))).collect();

        others.retain(|(lag, node)| {
            *lag <= APPEND_ENTRIES_MAX && self.settings.transport.reaches(node)
        });
        others.sort_by_key(|(lag, _)| *lag);
        others.into_iter().map(|(_, node)| node.clone()).collect()
    }

    /// As [`Self::choose_successor`], but considers degraded nodes only if there are no others.
    pub(super) async fn choose_healthy_successor(
        &self,
        candidates: Vec<NodeName>,
    ) -> Option<NodeName> {
        let (degraded, healthy): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|node| self.is_peer_degraded(node));
        self.choose_successor(if healthy.is_empty() { &degraded } else { &healthy }).await
    }

    /// If this replica is the leader, transfers leadership to an up-to-date reachable voter,
    /// preferably on a healthy node. Gives up if that voter stops responding, as it does when all
    /// nodes stop together.
    pub async fn step_down(&self) {
        let status = self.status();
        // A transfer needs a quorum and a running openraft task.
        if !status.leads || status.failed.is_some() || self.check_majority().is_err() {
            return;
        }
        let candidates = self.transfer_candidates();
        let Some(successor) = &self.choose_healthy_successor(candidates).await else { return };

        let transferred = async {
            if let Err(error) = self.hand_over_to(successor).await {
                tracing::warn!(group = %self.group, %error, "leadership transfer failed");
            }
            if !self.is_leader() {
                // Wait until the last entries are applied, because clients are waiting for them and
                // a stopped node would not learn that they were committed.
                let _ = self.wait_applied(self.log.last_log_id()).await;
            }
        };
        tokio::select! {
            biased;
            () = transferred => {}
            () = self.stops_responding(successor) => {
                tracing::info!(group = %self.group, "leadership transfer abandoned, because {successor} does not respond");
            }
        }
    }

    async fn stops_responding(&self, node: &NodeName) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if !self.settings.responds(node).await {
                return;
            }
        }
    }

    /// Returns the first of `candidates` that has caught up, or else the candidate that has applied
    /// the most entries. Waits at most one heartbeat interval for their progress, and returns the
    /// first candidate if none responds.
    pub async fn choose_successor(&self, candidates: &[NodeName]) -> Option<NodeName> {
        let (mut best, others) = candidates.split_first()?;
        if others.is_empty() {
            return Some(best.clone());
        }

        let caught_up = self.applied_index().saturating_sub(APPLY_LAG_MAX);
        let mut responses = FuturesOrdered::new();
        for node in candidates {
            let request = self.applied_index_on(node);
            responses.push_back(timeout(self.settings.heartbeat_interval, request));
        }

        let mut best_applied = None;
        for node in candidates {
            let response = responses.next().await.expect("each candidate has a request");
            let applied = response.ok().flatten();
            if applied > best_applied {
                best = node;
                best_applied = applied;
            }
            if applied >= Some(caught_up) {
                break;
            }
        }
        Some(best.clone())
    }
}

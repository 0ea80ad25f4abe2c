//! Linearizable reads using ReadIndex: a replica serves a read once it has applied everything that
//! was committed before the read started.
//!
//! The leader confirms its leadership with a quorum, and followers get the read index from the
//! leader. One round serves all waiting reads (`read_rounds.rs`). Lease reads and stale reads are
//! also checked here.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::peers::transport::Lane;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{ReadPolicy, ServerState};
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout};

use super::leadership::Leader;
use super::read_rounds::ReadIndex;
use super::{Consensus, RETRY_PAUSE, Replica};
use crate::injected_bugs::{self, Bug};
use crate::raft::message::{Rejection, Reply, Request};
use crate::raft::types::{LeaderId, LogId, ReplicaId};

impl Replica {
    /// Returns true if this replica may serve a read. `stale` is true if the read need not be
    /// linearizable. Learners never serve reads, because they may not have any data yet. Neither
    /// does a follower that has no disk space to catch up.
    pub(crate) fn may_read(&self, stale: bool) -> bool {
        self.with_metrics(|metrics| {
            let belongs = metrics.state != ServerState::Learner && metrics.running_state.is_ok();
            let leads = || metrics.state == ServerState::Leader;
            belongs && (stale || self.settings.follower_reads || leads())
        }) && !self.is_blocked_by_space()
    }

    /// Waits until reads of [`Self::state`] see all writes that were acknowledged before this call.
    /// Concurrent calls share one ReadIndex round trip.
    ///
    /// # Errors
    ///
    /// NO_LEADER or NO_QUORUM; NOT_SERVING if this replica cannot confirm the read but another one
    /// may.
    pub async fn confirm(&self) -> Result<()> {
        if self.is_alone() {
            return Ok(());
        }
        self.check_alive()?;

        let mut index = None;
        if let Some((scheduler, this)) = self.read_scheduler() {
            index = scheduler.read_indexes(SmallVec::from([(self.group, this.clone())])).await[0];
        }
        if index.is_none() {
            index = self.reads.confirm().await?;
        }

        self.wait_applied(index).await
    }

    /// Like [`Self::confirm`], but a leader relies on its lease instead of contacting a quorum.
    ///
    /// This assumes that no other leader is elected within two thirds of an election timeout after
    /// a quorum last responded, which holds as long as clock drift is small. Followers fall back to
    /// `confirm`, and so does a leader that has waived its lease (`failover.rs`).
    ///
    /// # Errors
    ///
    /// See [`Self::confirm`].
    pub async fn confirm_by_lease(&self) -> Result<()> {
        self.check_alive()?;
        if !self.has_waived_lease()
            && let Some(index) = self.read_index_by_lease().await
        {
            return self.wait_applied(Some(index)).await;
        }
        self.confirm().await
    }

    /// Returns the read index if this replica leads and has a valid lease, even a waived one. First
    /// tries to renew an expired lease.
    pub(super) async fn read_index_by_lease(&self) -> Option<LogId> {
        let raft = match &self.consensus {
            Consensus::Raft(raft) if self.is_leader() => raft,
            _ => return None,
        };

        let lease = self.settings.election_timeout * 2 / 3;
        let linearizer = raft.get_read_linearizer(LinearizerOption::new(Some(lease), true)).await;
        let index = *linearizer.ok()?.read_log_id().log_id();
        let leader = index.leader_id;
        (self.has_lease(leader, lease) && self.clock_is_ready(leader.term)).then_some(index)
    }

    /// Checks that this replica is fresh enough to serve a stale read.
    ///
    /// # Errors
    ///
    /// NO_LEADER if the last contact with a leader is older than the configured limit.
    pub fn check_stale(&self) -> Result<()> {
        let Some(most) = self.settings.stale_max.filter(|_| !self.is_alone()) else {
            return Ok(());
        };
        let silence = self.last_contact.silence();
        if silence <= most {
            return Ok(());
        }

        let message = format!(
            "{}: this node has had no contact with a leader for {} s; the limit for stale reads is {} s (kvstore.raft.stale-max)",
            self.group,
            silence.as_secs(),
            most.as_secs()
        );
        Err(Error::new(Reason::NoLeader, message))
    }

    /// Waits until this replica has applied an entry newer than the log id `seen`. `at_most` is the
    /// timeout.
    pub(crate) async fn applied_beyond(&self, seen: Option<LogId>, at_most: Duration) {
        let raft = match &self.consensus {
            Consensus::Raft(raft) => raft,
            Consensus::Standalone(standalone) => {
                let applied = standalone.applied.notified();
                if self.state.applied() <= seen {
                    // Ignore the result, because the caller continues whether or not the wait timed
                    // out.
                    let _ = timeout(at_most, applied).await;
                }
                return;
            }
        };

        let mut progress = raft.watch_apply_progress();
        let beyond = timeout(at_most, progress.wait_until(|applied| *applied > seen)).await;
        if matches!(beyond, Ok(Err(_))) {
            // openraft's task has ended, so nothing more will be applied.
            sleep(at_most).await;
        }
    }

    pub(super) async fn serve_reads(self: Arc<Self>) {
        while let Some(round) = self.reads.next().await {
            let answer = self.read_round().await;
            if answer.is_ok() {
                self.settings.metrics.read_rounds.inc();
                self.settings.metrics.reads_confirmed.inc_by(round.reads());
            }
            round.answer(&answer);
            if injected_bugs::is(Bug::LateRead) {
                self.reads.answer_all(&answer);
            }
        }
    }

    /// Runs the ReadIndex protocol once for a batch of reads, and returns the read index.
    async fn read_round(&self) -> Result<ReadIndex> {
        let deadline = Instant::now() + self.settings.patience();
        loop {
            self.check_majority()?;
            let error = match self.leader() {
                Some(Leader::Here) if injected_bugs::is(Bug::UnconfirmedRead) => {
                    return Ok(self.state.applied());
                }
                Some(Leader::Here) if !self.wait_for_clock().await => self.no_quorum(),
                Some(Leader::Here) => {
                    if let Some(committed) = self.confirm_by_votes(None).await {
                        return Ok(Some(committed));
                    }
                    match self.raft()?.get_read_linearizer(ReadPolicy::ReadIndex).await {
                        Ok(linearizer) => {
                            let index = *linearizer.read_log_id().log_id();
                            if let Some(confirmed) = self.confirm_read_index(index).await {
                                return Ok(Some(confirmed));
                            }
                            self.no_quorum()
                        }
                        Err(RaftError::Fatal(fatal)) => return Err(self.failed(&fatal)),
                        Err(RaftError::APIError(_)) => self.no_quorum(),
                    }
                }
                Some(Leader::There(replica, node)) => {
                    let message =
                        Request::ReadIndex(self.log.vote()).encode(&self.envelope(replica));
                    let timeout = self.settings.election_timeout;
                    let transport = &self.settings.transport;
                    let reply = tokio::select! {
                        biased;
                        reply = transport.call(&node, Lane::Control, message, timeout) => reply,
                        // If the leader changes, retry without waiting for the old leader's reply.
                        // This replica may be the new leader, in which case the two replicas could
                        // be waiting for each other.
                        () = self.is_not_led_by(replica) => continue,
                    };

                    match reply.map(|bytes| Reply::decode(&bytes)) {
                        Ok(Some(Reply::ReadIndex(index))) => return Ok(index),
                        Ok(Some(Reply::Refused(Rejection::NoQuorum(why)))) => {
                            Error::new(Reason::NoQuorum, why)
                        }
                        // This replica or the leader has left the group, so the client should try
                        // another node.
                        Ok(Some(Reply::Refused(Rejection::NotHere(why)))) => {
                            return Err(Error::new(Reason::NotServing, why));
                        }
                        _ => self.no_leader(),
                    }
                }
                None => self.no_leader(),
            };

            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until this replica learns that `leader` is no longer the leader.
    async fn is_not_led_by(&self, leader: ReplicaId) {
        let Ok(raft) = self.raft() else { return };
        let mut metrics = raft.server_metrics();
        let other = metrics.wait_until(|metrics| metrics.current_leader != Some(leader));
        if other.await.is_err() {
            // openraft's task has ended, so this replica will never learn of another leader.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until this replica can serve a read whose read index is `index`.
    pub(super) async fn wait_applied(&self, index: ReadIndex) -> Result<()> {
        self.wait_for_entry(index).await?;
        // With an uncertain clock, a follower would report too long a TTL. The keys and values are
        // correct either way, so the read continues even if the synchronization fails.
        if self.state.clock().is_uncertain() && self.next_expiry().is_some() {
            Box::pin(self.wait_for_clock()).await;
        }
        Ok(())
    }

    async fn wait_for_entry(&self, index: ReadIndex) -> Result<()> {
        if index <= self.state.applied() {
            return Ok(());
        }

        let mut progress = self.raft()?.watch_apply_progress();
        let applied = progress.wait_until_ge(&index);
        let applied = if self.is_leader() {
            applied.await
        } else {
            // Use a timeout, because a removed replica is not notified and may never receive the
            // entry.
            timeout(self.settings.election_timeout, applied).await.map_err(|_| self.behind())?
        };
        applied.map(drop).map_err(|_| self.failed(&"it stopped"))
    }

    fn behind(&self) -> Error {
        let message =
            format!("{}: the replica on this node lags behind the other replicas", self.group);
        Error::new(Reason::NotServing, message)
    }
}

/// A read at a leader whose leadership is not confirmed yet.
#[must_use = "the read is linearizable only after its confirmation"]
pub struct UnconfirmedRead(Option<LeaderId>);

/// ReadIndex in the opposite order: the leader reads first, and then confirms its leadership. A
/// write barrier can therefore end before the round trip to the quorum.
impl Replica {
    /// Waits until this leader has applied everything that it has committed. A new leader does not
    /// know its commit index yet, and runs [`Replica::confirm`] instead.
    ///
    /// # Errors
    ///
    /// As [`Replica::confirm`].
    pub async fn begin_deferred_read(&self) -> Result<UnconfirmedRead> {
        let claim = if self.is_alone() { None } else { self.claim() };
        let Some(claim) = claim else {
            return self.confirm().await.map(|()| UnconfirmedRead(None));
        };

        self.check_alive()?;
        self.wait_applied(Some(claim.committed)).await?;
        Ok(UnconfirmedRead(Some(claim.vote.leader_id)))
    }

    /// Confirms that no other leader had committed anything when `read` began.
    ///
    /// # Errors
    ///
    /// NO_QUORUM if the leader has changed since, and the errors of [`Replica::confirm`].
    pub async fn confirm_deferred_read(&self, read: UnconfirmedRead) -> Result<()> {
        let Some(leader) = read.0 else { return Ok(()) };
        if injected_bugs::is(Bug::UnconfirmedCut) {
            return Ok(());
        }

        self.confirm().await?;
        if self.leader_term() == Some(leader) { Ok(()) } else { Err(self.no_quorum()) }
    }
}

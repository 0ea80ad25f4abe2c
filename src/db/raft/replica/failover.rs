//! A replica's part in fast failover (`node/failover`): lease waivers and early elections.
//!
//! A leader that **waives** its lease promises to serve no more lease reads. That is the same promise
//! as in a leadership transfer, so a follower that holds a waiver may act as if the leader had
//! transferred leadership to it, whether the leader is alive or not.
//!
//! A waiver covers one term. It need not be stored, because a restarted replica never resumes its
//! term. A delayed candidate cannot break a later leader's lease either: that leader serves no read
//! until a quorum has its first entry, and that quorum rejects the candidate's older log.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Replica;
use super::quorum::is_majority;
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{LeaderId, ReplicaId, TransferRequest, Vote};

/// The lease waivers that a replica has given and requested.
#[derive(Default)]
pub(super) struct LeaseWaivers {
    /// True once this replica has waived its lease. Never reset.
    is_given: AtomicBool,
    /// The last leader that responded to a request for a waiver, and whether it agreed.
    response: Mutex<Option<(LeaderId, bool)>>,
}

impl Replica {
    /// Returns the established leader that this replica follows as a voter.
    pub(crate) fn followed_leader(&self) -> Option<LeaderId> {
        self.with_server(|metrics| {
            let leader = metrics.vote.leader_id;
            let follows = metrics.state == ServerState::Follower && leader.node_id != self.id;
            (follows && metrics.vote.is_committed()).then_some(leader)
        })
    }

    /// Waives the lease of `leader`. Returns false unless this replica is that leader.
    pub(crate) fn waive_lease(&self, leader: LeaderId) -> bool {
        self.waivers.is_given.store(true, Ordering::SeqCst);
        leader.node_id == self.id && self.with_server(|metrics| metrics.vote.leader_id == leader)
    }

    /// Returns true if this replica must not serve lease reads. One check at the start of a read is
    /// enough, because any write that a later waiver allows is concurrent with the read.
    pub(super) fn has_waived_lease(&self) -> bool {
        self.waivers.is_given.load(Ordering::SeqCst) && !injected_bugs::is(Bug::WaivedLeaseRead)
    }

    pub(crate) fn record_waiver_response(&self, leader: LeaderId, is_waived: bool) {
        *self.waivers.response.lock() = Some((leader, is_waived));
    }

    /// Returns whether `leader` has waived its lease, or `None` if it has not responded yet.
    pub(crate) fn waiver_response(&self, leader: LeaderId) -> Option<bool> {
        let (responder, is_waived) = (*self.waivers.response.lock())?;
        (responder == leader).then_some(is_waived)
    }

    /// Returns true while this follower rejects ordinary vote requests to protect a lease. A restart
    /// counts as contact with the leader.
    pub(crate) fn withholds_vote(&self) -> bool {
        self.last_contact.silence() <= self.settings.election_timeout
    }

    /// Returns when this follower last had contact with a leader.
    pub(crate) fn last_leader_contact(&self) -> Instant {
        self.last_contact.at()
    }

    /// Returns true if this follower has missed a heartbeat. Heartbeats are at most a third of an
    /// election timeout apart, even in a quiesced group.
    pub(crate) fn is_leader_overdue(&self) -> bool {
        self.last_contact.silence() > self.settings.election_timeout / 2
    }

    /// Returns true if `replicas` are a quorum of the latest membership in the local log.
    pub(crate) fn is_quorum(&self, replicas: &BTreeSet<ReplicaId>) -> bool {
        self.with_server(|metrics| is_majority(metrics.membership_config.membership(), replicas))
    }

    /// Starts an election that overrides the lease of `leader`, which must have waived it. openraft
    /// ignores the request if the replica's vote has changed. Returns false if the request fails.
    pub(crate) async fn campaign_with_waiver(&self, leader: LeaderId) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let vote = Vote { leader_id: leader, committed: true };
        let request = TransferRequest::new(vote, self.id, self.log.last_log_id());

        let response = raft.handle_transfer_leader(request).await;
        self.wake();
        matches!(response, Ok(Ok(())))
    }

    /// Starts an ordinary election with a pre-vote, which respects all leases. Returns false if
    /// openraft has stopped.
    pub(crate) async fn campaign_with_pre_vote(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };

        let response = raft.trigger().elect(true).await;
        self.wake();
        response.is_ok()
    }
}

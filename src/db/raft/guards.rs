//! Guards against known defects of the pinned openraft version. `docs/internals/openraft.md` lists
//! the defects, and says which guards an upgrade makes unnecessary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::{AppendRequest, LeaderId, NodeName, ReplicaId, Vote, VoteReply, VoteRequest};
use crate::injected_bugs::{self, Bug};

/// Removes the commit index from `request` if the committed entry was proposed by a newer leader
/// than the one that sent the request.
///
/// When a node loses and regains leadership, a replication task of the old term can pair its vote
/// with the commit index of the new term (openraft issue 2245). A follower that is still in the
/// old term would then apply entries that the cluster has overwritten. Both the sender and the
/// receiver call this function, because the sender may run a release without the guard.
pub(super) fn drop_later_commit(request: &mut AppendRequest) {
    let leader = request.vote.leader_id;
    if !injected_bugs::is(Bug::LaterCommit) {
        request.leader_commit.take_if(|commit| commit.leader_id > leader);
    }
}

/// Clears the leadership transfer flag of a vote request, unless this replica's current leader
/// started the transfer. `local_vote` identifies the current leader.
///
/// openraft lets any transfer override the leader lease, even a delayed transfer from an earlier
/// leader. The request does not name the leader that started the transfer. That leader can be
/// derived from the candidate's last log id, because a transfer begins only after the candidate has
/// the leader's whole log.
///
/// The old leader can adopt the candidate's vote from a rejected append before the request arrives.
/// It then has no lease left to protect.
pub(super) fn drop_stale_transfer(request: &mut VoteRequest, local_vote: Option<Vote>) {
    let started_by = request.last_log_id.map(|last| last.leader_id);
    if local_vote != Some(request.vote) && !injected_bugs::is(Bug::StaleTransfer) {
        request.leadership_transfer &= started_by == local_vote.map(|vote| vote.leader_id);
    }
}

/// Clears the committed flag of the vote in a pre-vote response.
///
/// If this replica voted for a leader but missed its victory, openraft takes that leader's committed
/// vote for a newer one. It then cancels the pre-vote round, which the other voters may still grant,
/// and restarts its election timer. openraft never adopts the flag, so nothing else changes.
pub(super) fn drop_committed_flag(mut reply: VoteReply) -> VoteReply {
    reply.vote.committed &= injected_bugs::is(Bug::CancelledPreVote);
    reply
}

/// Tracks whether the successor has accepted this leader's leadership transfer. openraft ignores the
/// response, and accepts no more writes in that term even if the transfer has failed.
#[derive(Debug, Default)]
pub(super) struct TransferAttempts(Mutex<Option<UnacceptedTransfer>>);

#[derive(Debug)]
struct UnacceptedTransfer {
    term: u64,
    /// The successors that were tried in this term, each once, with the latest at the end.
    successors: Vec<NodeName>,
    /// When the latest attempt counts as failed.
    deadline: Instant,
}

impl TransferAttempts {
    /// Records that the transfer to `successor` has failed unless it is accepted within `timeout`.
    pub(super) fn expire_after(&self, term: u64, successor: &NodeName, timeout: Duration) {
        let mut transfer = self.0.lock();
        let earlier = transfer.take().filter(|it| it.term == term);
        let mut successors = earlier.map_or_default(|it| it.successors);
        successors.retain(|node| node != successor);
        successors.push(successor.clone());

        *transfer =
            Some(UnacceptedTransfer { term, successors, deadline: Instant::now() + timeout });
    }

    pub(super) fn record_acceptance(&self, term: u64) {
        self.0.lock().take_if(|it| it.term == term);
    }

    /// Returns the term and the tried successors, oldest first, if the latest attempt has failed.
    pub(super) fn failure(&self) -> Option<(u64, Vec<NodeName>)> {
        let transfer = self.0.lock();
        let failed = transfer.as_ref().filter(|it| it.deadline <= Instant::now())?;
        Some((failed.term, failed.successors.clone()))
    }
}

/// For each follower, the send time of the latest AppendEntries request that it acknowledged.
///
/// Lease reads use these times because the times that openraft tracks can be too recent, which
/// would extend the lease: openraft treats one response as acknowledging every pipelined request
/// that ends at the same log id, including requests that are still unanswered.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements(Mutex<BTreeMap<ReplicaId, (LeaderId, Instant)>>);

impl Acknowledgements {
    /// Records that `follower` acknowledged an AppendEntries request from `leader`. `sent` is the
    /// request's send time.
    pub(super) fn record(&self, follower: ReplicaId, leader: LeaderId, sent: Instant) {
        let mut followers = self.0.lock();
        let latest = followers.entry(follower).or_insert((leader, sent));
        *latest = (leader, sent).max(*latest);
    }

    /// Returns the followers that have acknowledged a recent request from `leader`. A request is
    /// recent if it was sent less than `age` ago.
    pub(super) fn within(&self, leader: LeaderId, age: Duration) -> BTreeSet<ReplicaId> {
        let followers = self.0.lock();
        let recent = followers.iter().filter(|(_, (by, at))| *by == leader && at.elapsed() < age);
        recent.map(|(follower, _)| *follower).collect()
    }
}

//! The leadership check of ReadIndex: before serving reads, the leader collects confirmations from
//! a quorum of voters. Each voter confirms that it has not voted for a newer leader.
//!
//! openraft has its own check, but it sends heartbeats each time, which wake its tasks on every
//! node. Here a voter just reads the vote in its log and responds immediately. That matters because
//! reads dominate many workloads.
//!
//! # Correctness
//!
//! The leader first records its commit index and only then sends the requests. If every voter in a
//! quorum confirms, no newer leader can have committed anything before the requests were sent.
//! Every acknowledged write was therefore committed by this leader or an earlier one:
//!
//! * An earlier leader's entries are applied here, because this leader has applied an entry of its
//!   own term.
//! * This leader's entries are acknowledged by the replica that applies them. That is either this
//!   replica, or one to which this leader has sent the commit index (`AnnouncedCommit` in
//!   `raft/network.rs`).
//!
//! A voter that serves a follower read includes its own vote in the ReadIndex request. The reads
//! started before the request was sent, so that vote counts towards the quorum that confirms them.
//! With three voters, the leader then needs no further round trip.
//!
//! The check relies on a voter saving its vote in the log before it responds to the candidate
//! (`raft/log/storage.rs`).
//!
//! A new leader may not have applied an entry of its own term yet. `reads.rs` then gets the read
//! index from openraft, and still confirms the leadership here ([`Replica::confirm_read_index`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kvstore_net::peers::transport::Lane;
use openraft::ServerState;
use tokio::time::sleep;

use super::Replica;
use crate::injected_bugs::{self, Bug};
use crate::raft::message::{Reply, Request};
use crate::raft::types::{
    LeaderId, LogId, Membership, NodeName, ReplicaId, StoredMembership, Vote,
};

/// Hedging delay: the leader first contacts only enough voters for a quorum, and contacts the rest
/// after this time. Most responses arrive sooner.
pub(super) const HEDGE_DELAY: Duration = Duration::from_millis(3);

/// The state that a leader captures before it asks the voters to confirm its leadership for a read:
/// its Raft vote, the membership and the read index.
pub(super) struct LeadershipClaim {
    /// The vote that made this replica the leader.
    pub(super) vote: Vote,
    membership: Arc<StoredMembership>,
    pub(super) committed: LogId,
}

impl LeadershipClaim {
    /// The members of the group.
    pub(super) fn members(&self) -> &Membership {
        self.membership.membership()
    }

    /// Returns true if the voters in `agree` form a quorum.
    pub(super) fn is_quorum(&self, agree: impl IntoIterator<Item = ReplicaId>) -> bool {
        is_majority(self.members(), &agree.into_iter().collect())
    }
}

impl Replica {
    /// Captures the leadership state for a quorum to confirm. Returns `None` unless this replica
    /// believes that it is the leader and has applied an entry of its own term.
    pub(super) fn claim(&self) -> Option<LeadershipClaim> {
        self.claim_from(self.state.applied()?)
    }

    /// Captures the leadership state for a quorum to confirm. The `own` parameter identifies an
    /// entry that this replica proposed as leader, and is a lower bound for the read index. Returns
    /// `None` if this replica is no longer the leader of that entry's term, or has not
    /// synchronized its clock yet.
    fn claim_from(&self, own: LogId) -> Option<LeadershipClaim> {
        if !self.clock_is_ready(own.leader_id.term) {
            return None;
        }

        // The entries that expired overdue keys may have been applied since `own` was read.
        let own = self.state.applied().map_or(own, |applied| applied.max(own));
        let announced = self.announced.last().filter(|_| !injected_bugs::is(Bug::ForgottenCommit));
        let committed = announced.map_or(own, |announced| announced.max(own));

        let (vote, membership) = self.with_server(|metrics| {
            let leads = metrics.state == ServerState::Leader && metrics.vote.is_committed();
            leads.then(|| (metrics.vote, Arc::clone(&metrics.membership_config)))
        })?;
        let leads = vote.leader_id.node_id == self.id && own.leader_id == vote.leader_id;
        leads.then_some(LeadershipClaim { vote, membership, committed })
    }

    /// Returns the read index in `claim`, or `None` if this replica has since voted for a newer
    /// leader. Call this only after a quorum has confirmed this replica's leadership.
    pub(super) fn confirmed_read_index(&self, claim: &LeadershipClaim) -> Option<LogId> {
        self.confirms(claim.vote).then_some(claim.committed)
    }

    /// Confirms leadership with a quorum and returns the read index, or `None` if that fails.
    /// `reader` is the follower that is serving the read, with its current vote.
    pub(super) async fn confirm_by_votes(
        &self,
        reader: Option<(ReplicaId, Vote)>,
    ) -> Option<LogId> {
        self.confirm_claim(self.claim()?, reader).await
    }

    /// Confirms a read index from openraft with a quorum, and returns the entry that reads wait
    /// for. openraft's own confirmation is not enough, because a late heartbeat response can
    /// predate the read (`raft/late_heartbeats.rs`).
    pub(super) async fn confirm_read_index(&self, read_index: LogId) -> Option<LogId> {
        if injected_bugs::is(Bug::StaleAcknowledgement) {
            return Some(read_index);
        }
        self.confirm_claim(self.claim_from(read_index)?, None).await
    }

    /// Returns true if the lease of `leader` is still valid, which means that a quorum has
    /// acknowledged requests that were sent within the lease duration.
    pub(super) fn has_lease(&self, leader: LeaderId, lease: Duration) -> bool {
        let mut agree = self.acknowledgements.within(leader, lease);
        agree.insert(self.id);
        self.with_server(|metrics| is_majority(metrics.membership_config.membership(), &agree))
            || injected_bugs::is(Bug::StaleAcknowledgement)
    }

    /// Returns true if a majority of `voters` responds now and confirms this leader. All of
    /// `voters` must be current members.
    pub(super) async fn has_responding_majority(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let Some(claim) = self.claim() else { return false };
        let others = self.other_voters(claim.members()).into_iter();
        let others = others.filter(|(voter, _)| voters.contains(voter));
        let responses = join_all(others.map(|voter| self.ask_vote(voter, claim.vote))).await;

        let responding = responses.iter().flatten().count();
        2 * (responding + usize::from(voters.contains(&self.id))) > voters.len()
            || injected_bugs::is(Bug::RemovalWithoutQuorum)
    }

    async fn confirm_claim(
        &self,
        claim: LeadershipClaim,
        reader: Option<(ReplicaId, Vote)>,
    ) -> Option<LogId> {
        let vote = claim.vote;
        let members = claim.members();
        let reader = reader.filter(|(_, last)| *last <= vote).map(|(reader, _)| reader);
        let mut agree: BTreeSet<_> = reader.into_iter().chain([self.id]).collect();
        if is_majority(members, &agree) {
            return self.confirmed_read_index(&claim);
        }

        let mut remaining = self.other_voters(members);
        remaining.retain(|(voter, _)| !agree.contains(voter));
        let mut asked = FuturesUnordered::new();
        let few = remaining.len().div_ceil(2);
        asked.extend(remaining.drain(..few).map(|voter| self.ask_vote(voter, vote)));

        while !is_majority(members, &agree) {
            let answer = tokio::select! {
                biased;
                answer = asked.next() => answer,
                () = sleep(HEDGE_DELAY), if !remaining.is_empty() => Some(None),
            };
            match answer? {
                Some(voter) => {
                    agree.insert(voter);
                    self.quick_voter.store(voter, Ordering::Relaxed);
                }
                // A voter is down, slow or has seen a later leader, so contact the remaining
                // voters.
                None => asked.extend(remaining.drain(..).map(|voter| self.ask_vote(voter, vote))),
            }
        }

        self.confirmed_read_index(&claim)
    }

    /// Returns the other voters, starting with the one that most recently confirmed this leader.
    pub(super) fn other_voters(&self, members: &Membership) -> Vec<(ReplicaId, NodeName)> {
        let quick = self.quick_voter.load(Ordering::Relaxed);
        let others = members.voter_ids().filter(|voter| *voter != self.id);
        let mut others: Vec<_> =
            others.filter_map(|id| Some((id, members.get_node(&id)?.clone()))).collect();
        others.sort_by_key(|(voter, _)| *voter != quick);
        others
    }

    /// Asks `voter` to confirm this replica's leadership. Returns the voter's id if the voter
    /// responds that its own Raft vote is not newer than `vote`.
    async fn ask_vote(
        &self,
        (voter, node): (ReplicaId, NodeName),
        vote: Vote,
    ) -> Option<ReplicaId> {
        let message = Request::Confirm(vote).encode(&self.envelope(voter));
        let limit = self.settings.election_timeout;
        let reply =
            self.settings.transport.call(&node, Lane::Control, message, limit).await.ok()?;
        (Reply::decode(&reply)? == Reply::Confirmed(true)).then_some(voter)
    }

    /// Returns true if this replica's own Raft vote is not newer than the leader's `vote`.
    pub(super) fn confirms(&self, vote: Vote) -> bool {
        self.log.vote() <= Some(vote)
    }
}

/// Returns true if `agree` is a quorum. In a joint configuration, that needs a majority of both
/// voter sets.
pub(super) fn is_majority(members: &Membership, agree: &BTreeSet<ReplicaId>) -> bool {
    let has_majority =
        |voters: &BTreeSet<ReplicaId>| 2 * voters.intersection(agree).count() > voters.len();
    members.get_joint_config().iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn joint_membership_needs_a_majority_of_both_sets() {
        let node = |id: ReplicaId| (id, NodeName(format!("n{id}")));
        let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let nodes: BTreeMap<_, _> = (1..=5).map(node).collect();
        let members = Membership::new(voters, nodes).expect("each voter has a node");
        let agree = |voters: &[ReplicaId]| is_majority(&members, &voters.iter().copied().collect());
        assert!(agree(&[1, 3, 4]) && agree(&[2, 3, 5]));
        assert!(!agree(&[1, 2, 3]) && !agree(&[1, 4, 5]) && !agree(&[3]));
    }
}

//! Batched ReadIndex: confirms reads for several groups with one message per node.
//!
//! The batched requests are the same as those of a single group (`quorum.rs`, `reads.rs`). This
//! module has one group's check, the message, and the leader's side of batched follower reads.
//! `peer_confirmations.rs` runs the checks for a node's own reads.
//!
//! With five or more voters, the votes of the leader and the reading follower are not a quorum, so
//! the leader must contact more voters. The leader's node also batches these requests into one
//! message per node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kvstore_net::peers::transport::{Lane, Transport};
use uuid::Uuid;

use super::quorum::LeadershipClaim;
use super::{Leader, Replica};
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::types::{GroupId, LogId, NodeName, ReplicaId, Vote};

/// Timeout for a batched ReadIndex request. After the timeout, each group sends a separate request.
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_millis(50);

/// The in-progress ReadIndex check of one Raft group.
pub(super) struct Confirmation {
    proof: Proof,
    /// The replicas that can still be sent a request, with their nodes.
    pub(super) unasked: Vec<(ReplicaId, NodeName)>,
}

enum Proof {
    /// This replica is the leader. Its leadership is confirmed once the voters in `agree` form a
    /// quorum.
    Votes { claim: LeadershipClaim, agree: Vec<ReplicaId> },
    /// Another replica is the leader, and returns the read index.
    Index(Option<LogId>),
}

/// A follower's ReadIndex request to a leader on this node.
pub(crate) struct FollowerRead {
    /// The replica that received the request.
    pub(crate) leader: Arc<Replica>,
    /// The follower that is serving the read.
    pub(crate) follower: ReplicaId,
    /// The follower's current vote.
    pub(crate) vote: Vote,
}

/// Runs a batched ReadIndex check, and returns one flag per replica. True means that reads on that
/// replica will see every write acknowledged before this call. If a flag is false, the caller
/// should fall back to [`Replica::confirm`].
pub async fn confirm_all(replicas: &[Arc<Replica>]) -> Vec<bool> {
    let mut confirmed: Vec<_> = replicas.iter().map(|replica| replica.is_alone()).collect();
    let Some((scheduler, _)) = replicas.iter().find_map(|replica| replica.read_scheduler()) else {
        return confirmed;
    };

    let groups = replicas.iter().map(|replica| (replica.group, Arc::downgrade(replica))).collect();
    let indexes = scheduler.read_indexes(groups).await;

    let mut lagging = Vec::new();
    for ((replica, index), confirmed) in replicas.iter().zip(indexes).zip(&mut confirmed) {
        if index.is_none() {
            continue;
        }
        match replica.wait_applied(index).now_or_never() {
            Some(applied) => *confirmed = applied.is_ok(),
            None => lagging.push(async move {
                *confirmed = replica.wait_applied(index).await.is_ok();
            }),
        }
    }

    join_all(lagging).await;
    confirmed
}

/// Returns the read index for each of `reads`. For a `None` result, fall back to
/// `Replica::handle_request`.
pub(crate) async fn confirm_followers(reads: &[Option<FollowerRead>]) -> Vec<Option<LogId>> {
    let begun = reads.iter().map(|read| {
        let FollowerRead { leader, follower, vote } = read.as_ref()?;
        let may_read = leader.check_alive().is_ok() && leader.has_member(*follower);
        let confirmation = Confirmation::of_leader(leader, Some((*follower, *vote)))?;
        may_read.then_some((&**leader, confirmation))
    });

    let indexes = run(begun.collect()).await;
    for read in reads.iter().flatten() {
        read.leader.commit_wanted.note_read();
    }
    indexes
}

/// Sends the requests of all ReadIndex checks in one message per node. Returns each check's read
/// index, or `None` for a check that did not succeed.
async fn run(mut all: Vec<Option<(&Replica, Confirmation)>>) -> Vec<Option<LogId>> {
    let Some(&(any, _)) = all.iter().flatten().next() else {
        return vec![None; all.len()];
    };

    let mut requests: BTreeMap<NodeName, (Vec<_>, Vec<Bytes>)> = BTreeMap::new();
    for (position, one) in all.iter_mut().enumerate() {
        let Some((replica, one)) = one else { continue };
        for (other, node) in std::mem::take(&mut one.unasked) {
            let (origins, messages) = requests.entry(node).or_default();
            origins.push((position, other));
            messages.push(one.encode_request(replica, other));
        }
    }

    let asked = requests.into_iter().map(async |(node, (origins, messages))| {
        let settings = &any.settings;
        let replies =
            send_together(&*settings.transport, settings.cluster, &node, messages, BATCH_TIMEOUT);
        let replies = replies.await;
        settings.metrics.read_rounds.inc_by(replies.is_some().into());
        origins.into_iter().zip(replies.unwrap_or_default())
    });
    let mut asked: FuturesUnordered<_> = asked.collect();

    // Stop as soon as all groups are confirmed, so that an unresponsive node delays only the reads
    // that depend on it.
    while all.iter().flatten().any(|(_, one)| !one.would_succeed_with(&[]))
        && let Some(replies) = asked.next().await
    {
        for ((position, other), reply) in replies {
            if let Some((_, one)) = &mut all[position] {
                one.handle_reply(other, &reply);
            }
        }
    }

    all.iter().map(|one| one.as_ref().and_then(|(replica, one)| one.index(replica))).collect()
}

/// Sends `requests` to `node` in one message. Resolves to one reply per request, or to `None`.
pub(super) fn send_together(
    transport: &dyn Transport,
    cluster: Uuid,
    node: &NodeName,
    mut requests: Vec<Bytes>,
    timeout: Duration,
) -> impl Future<Output = Option<Vec<Bytes>>> + Send + use<> {
    let count = requests.len();
    let message = if count == 1 {
        requests.swap_remove(0)
    } else {
        Request::Together(requests).encode(&Envelope::of_caller(cluster, GroupId(0)))
    };

    let reply = transport.call(node, Lane::Control, message, timeout);
    async move {
        let reply = reply.await.ok()?;
        if count == 1 {
            return Some(vec![reply]);
        }
        match Reply::decode(&reply)? {
            Reply::Together(replies) if replies.len() == count => Some(replies),
            _ => None,
        }
    }
}

impl Confirmation {
    /// Starts a ReadIndex check for `replica`. Returns `None` if the replica is standalone, or has
    /// no leader or no quorum.
    pub(super) fn of(replica: &Replica) -> Option<Self> {
        replica.check_majority().ok()?;
        match replica.leader().filter(|_| !replica.is_alone())? {
            Leader::Here => Self::of_leader(replica, None),
            Leader::There(leader, node) => {
                Some(Self { proof: Proof::Index(None), unasked: vec![(leader, node)] })
            }
        }
    }

    /// Starts a ReadIndex check on the leader. For a follower read, `reader` holds the follower's
    /// id and its current Raft vote.
    fn of_leader(replica: &Replica, reader: Option<(ReplicaId, Vote)>) -> Option<Self> {
        let claim = replica.claim()?;
        let reader = reader.filter(|(_, last)| *last <= claim.vote).map(|(reader, _)| reader);
        let agree: Vec<_> = reader.into_iter().chain([replica.id]).collect();

        let mut unasked = Vec::new();
        if !claim.is_quorum(agree.iter().copied()) {
            unasked = replica.other_voters(claim.members());
            unasked.retain(|(voter, _)| !agree.contains(voter));
        }
        Some(Self { proof: Proof::Votes { claim, agree }, unasked })
    }

    pub(super) const fn is_of_leader(&self) -> bool {
        matches!(self.proof, Proof::Votes { .. })
    }

    /// True if the replies so far, and positive replies from `awaited`, are enough.
    pub(super) fn would_succeed_with(&self, awaited: &[ReplicaId]) -> bool {
        match &self.proof {
            Proof::Votes { claim, agree } => claim.is_quorum(agree.iter().chain(awaited).copied()),
            Proof::Index(index) => index.is_some() || !awaited.is_empty(),
        }
    }

    pub(super) fn encode_request(&self, replica: &Replica, other: ReplicaId) -> Bytes {
        let request = match &self.proof {
            Proof::Votes { claim, .. } => Request::Confirm(claim.vote),
            Proof::Index(_) => Request::ReadIndex(replica.log.vote()),
        };
        request.encode(&replica.envelope(other))
    }

    pub(super) fn handle_reply(&mut self, other: ReplicaId, reply: &Bytes) {
        match (Reply::decode(reply), &mut self.proof) {
            (Some(Reply::Confirmed(true)), Proof::Votes { agree, .. }) => agree.push(other),
            (Some(Reply::ReadIndex(read_index)), Proof::Index(index)) => *index = read_index,
            _ => {}
        }
    }

    /// Returns the read index, if the replies so far confirm it.
    pub(super) fn index(&self, replica: &Replica) -> Option<LogId> {
        let index = match &self.proof {
            Proof::Votes { claim, agree } => claim
                .is_quorum(agree.iter().copied())
                .then(|| replica.confirmed_read_index(claim))?,
            Proof::Index(index) => *index,
        };
        // A stopped replica may have been erased, and its vote with it.
        index.filter(|_| replica.check_alive().is_ok())
    }
}

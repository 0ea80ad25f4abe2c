//! Batched ReadIndex: confirms reads for several groups with one message per node.
//!
//! A range read touches every shard, so without batching even a range of one key would cost one
//! message per shard. The batched requests are the same as those of a single read (`quorum.rs`,
//! `reads.rs`). A group that is not confirmed promptly falls back to [`Replica::confirm`], which
//! waits for a leader and reports errors.
//!
//! With five or more voters, the votes of the leader and the reading follower are not a quorum, so
//! the leader must contact more voters. The leader's node also batches these requests into one
//! message per node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::timeout;

use super::quorum::LeadershipClaim;
use super::{Leader, Replica, Settings};
use crate::peers::transport::Lane;
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::types::{GroupId, LogId, NodeName, ReplicaId, Vote};

/// Timeout for a batched ReadIndex request. After the timeout, each group sends a separate request.
const BATCH_TIMEOUT: Duration = Duration::from_millis(50);

/// The in-progress ReadIndex check of one Raft group.
struct Confirmation<'a> {
    replica: &'a Replica,
    proof: Proof,
    /// The replicas to send a request to, with their nodes.
    asked: Vec<(ReplicaId, NodeName)>,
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
pub(crate) async fn confirm_all(replicas: &[Arc<Replica>]) -> Vec<bool> {
    let indexes = run(replicas.iter().map(|replica| Confirmation::of(replica)).collect()).await;
    let applied = replicas.iter().zip(indexes).map(async |(replica, index)| {
        if index.is_none() || replica.wait_applied(index).await.is_err() {
            return replica.is_alone();
        }
        replica.settings.metrics.reads_confirmed.inc();
        true
    });
    join_all(applied).await
}

/// Returns the read index for each of `reads`. For a `None` result, fall back to
/// [`Replica::handle`].
pub(crate) async fn confirm_followers(reads: &[Option<FollowerRead>]) -> Vec<Option<LogId>> {
    let begun = reads.iter().map(|read| {
        let FollowerRead { leader, follower, vote } = read.as_ref()?;
        let may_read = leader.check_alive().is_ok() && leader.has_member(*follower);
        may_read.then(|| Confirmation::of_leader(leader, Some((*follower, *vote))))?
    });
    let indexes = run(begun.collect()).await;
    for read in reads.iter().flatten() {
        read.leader.commit_wanted.notify_waiters();
    }
    indexes
}

/// Sends the requests of all ReadIndex checks in one message per node. Returns each check's read
/// index, or `None` for a check that did not succeed.
async fn run(mut all: Vec<Option<Confirmation<'_>>>) -> Vec<Option<LogId>> {
    let Some(any) = all.iter().flatten().map(|one| one.replica).next() else {
        return vec![None; all.len()];
    };
    let mut requests: BTreeMap<NodeName, (Vec<_>, Vec<Bytes>)> = BTreeMap::new();
    for (position, one) in all.iter_mut().enumerate() {
        let Some(one) = one else { continue };
        for (other, node) in std::mem::take(&mut one.asked) {
            let (origins, messages) = requests.entry(node).or_default();
            origins.push((position, other));
            messages.push(one.encode_request(other));
        }
    }
    let asked = requests.into_iter().map(async |(node, (origins, messages))| {
        origins.into_iter().zip(ask(&any.settings, &node, messages).await.unwrap_or_default())
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    // Stop as soon as all groups are confirmed, so that an unresponsive node delays only the reads
    // that depend on it.
    while all.iter().flatten().any(|one| one.index().is_none())
        && let Some(replies) = asked.next().await
    {
        for ((position, other), reply) in replies {
            if let Some(one) = &mut all[position] {
                one.handle_reply(other, &reply);
            }
        }
    }
    all.iter().map(|one| one.as_ref()?.index()).collect()
}

/// Sends `requests` to `node` in one message and returns the replies.
async fn ask(settings: &Settings, node: &NodeName, requests: Vec<Bytes>) -> Option<Vec<Bytes>> {
    let count = requests.len();
    let envelope = Envelope::of_caller(settings.cluster, GroupId(0));
    let message = Request::Together(requests).encode(&envelope);
    let reply = settings.transport.call(node, Lane::Control, message, BATCH_TIMEOUT);
    match Reply::decode(&timeout(BATCH_TIMEOUT, reply).await.ok()?.ok()?)? {
        Reply::Together(replies) if replies.len() == count => {
            settings.metrics.read_rounds.inc();
            Some(replies)
        }
        _ => None,
    }
}

impl<'a> Confirmation<'a> {
    /// Starts a ReadIndex check for `replica`. Returns `None` if the replica is standalone or knows
    /// no leader.
    fn of(replica: &'a Replica) -> Option<Self> {
        match replica.leader().filter(|_| !replica.is_alone())? {
            Leader::Here => Self::of_leader(replica, None),
            Leader::There(leader, node) => {
                Some(Self { replica, proof: Proof::Index(None), asked: vec![(leader, node)] })
            }
        }
    }

    /// Starts a ReadIndex check on the leader. For a follower read, `reader` holds the follower's
    /// id and its current Raft vote.
    fn of_leader(replica: &'a Replica, reader: Option<(ReplicaId, Vote)>) -> Option<Self> {
        let claim = replica.claim()?;
        let reader = reader.filter(|(_, last)| *last <= claim.vote).map(|(reader, _)| reader);
        let agree: Vec<_> = reader.into_iter().chain([replica.id]).collect();
        let mut asked = Vec::new();
        if !claim.is_quorum(agree.iter().copied()) {
            asked = replica.other_voters(claim.members());
            asked.retain(|(voter, _)| !agree.contains(voter));
        }
        Some(Self { replica, proof: Proof::Votes { claim, agree }, asked })
    }

    fn encode_request(&self, other: ReplicaId) -> Bytes {
        let request = match &self.proof {
            Proof::Votes { claim, .. } => Request::Confirm(claim.vote),
            Proof::Index(_) => Request::ReadIndex(self.replica.log.vote()),
        };
        request.encode(&self.replica.envelope(other))
    }

    fn handle_reply(&mut self, other: ReplicaId, reply: &Bytes) {
        match (Reply::decode(reply), &mut self.proof) {
            (Some(Reply::Confirmed(true)), Proof::Votes { agree, .. }) => agree.push(other),
            (Some(Reply::ReadIndex(read_index)), Proof::Index(index)) => *index = read_index,
            _ => {}
        }
    }

    /// Returns the read index, if the replies so far confirm it.
    fn index(&self) -> Option<LogId> {
        match &self.proof {
            Proof::Votes { claim, agree } => claim
                .is_quorum(agree.iter().copied())
                .then(|| self.replica.confirmed_read_index(claim))?,
            Proof::Index(index) => *index,
        }
    }
}

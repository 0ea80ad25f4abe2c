//! Confirms reads of several groups at a time, with one message to each node.
//!
//! A range concerns all shards. If each group asked by itself, a range of one key would cost a
//! message for each shard. The questions are those of a single read (`quorum.rs`, `reads.rs`). A
//! group whose question is not answered at once is left to [`Replica::confirm`], which waits for
//! leaders and tells errors.
//!
//! With five voters or more, a leader that is asked needs further votes. Its node collects these
//! with one message to each node as well.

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

/// Time for an answer. After it, each group asks by itself.
const ANSWER_WITHIN: Duration = Duration::from_millis(50);

/// The confirmation of one group, on its way.
struct Confirmation<'a> {
    replica: &'a Replica,
    proof: Proof,
    /// The replicas to ask, with their nodes.
    asked: Vec<(ReplicaId, NodeName)>,
}

enum Proof {
    /// The replica leads. Its claim holds once the voters that agree are a majority.
    Votes { claim: LeadershipClaim, agree: Vec<ReplicaId> },
    /// Another replica leads, and tells the last entry that reads have to see.
    Index(Option<LogId>),
}

/// A follower's question to the leader on this node.
pub(crate) struct FollowerRead {
    /// The replica that is asked.
    pub(crate) leader: Arc<Replica>,
    /// The replica that reads.
    pub(crate) follower: ReplicaId,
    /// The follower's last vote.
    pub(crate) vote: Vote,
}

/// Returns for each of `replicas` if reads may begin: they see every write that was acknowledged
/// before the call. Where it is false, [`Replica::confirm`] tells more.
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

/// Returns for each of `reads` the last entry that it has to see. Where it is `None`,
/// [`Replica::handle`] tells more.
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

/// Asks each node once. Returns for each confirmation the last entry that reads have to see.
async fn run(mut all: Vec<Option<Confirmation<'_>>>) -> Vec<Option<LogId>> {
    let Some(any) = all.iter().flatten().map(|one| one.replica).next() else {
        return vec![None; all.len()];
    };
    let mut questions: BTreeMap<NodeName, (Vec<_>, Vec<Bytes>)> = BTreeMap::new();
    for (position, one) in all.iter_mut().enumerate() {
        let Some(one) = one else { continue };
        for (other, node) in std::mem::take(&mut one.asked) {
            let (origins, messages) = questions.entry(node).or_default();
            origins.push((position, other));
            messages.push(one.question(other));
        }
    }
    let asked = questions.into_iter().map(async |(node, (origins, messages))| {
        origins.into_iter().zip(ask(&any.settings, &node, messages).await.unwrap_or_default())
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    // A silent node delays only the reads that need its answer.
    while all.iter().flatten().any(|one| one.index().is_none())
        && let Some(replies) = asked.next().await
    {
        for ((position, other), reply) in replies {
            if let Some(one) = &mut all[position] {
                one.hear(other, &reply);
            }
        }
    }
    all.iter().map(|one| one.as_ref()?.index()).collect()
}

/// Sends the questions to `node` in one message.
async fn ask(settings: &Settings, node: &NodeName, questions: Vec<Bytes>) -> Option<Vec<Bytes>> {
    let count = questions.len();
    let envelope = Envelope::of_caller(settings.cluster, GroupId(0));
    let message = Request::Together(questions).encode(&envelope);
    let reply = settings.transport.call(node, Lane::Control, message, ANSWER_WITHIN);
    match Reply::decode(&timeout(ANSWER_WITHIN, reply).await.ok()?.ok()?)? {
        Reply::Together(replies) if replies.len() == count => {
            settings.metrics.read_rounds.inc();
            Some(replies)
        }
        _ => None,
    }
}

impl<'a> Confirmation<'a> {
    /// Begins for reads of `replica`, if it needs a confirmation and knows its leader.
    fn of(replica: &'a Replica) -> Option<Self> {
        match replica.leader().filter(|_| !replica.is_alone())? {
            Leader::Here => Self::of_leader(replica, None),
            Leader::There(leader, node) => {
                Some(Self { replica, proof: Proof::Index(None), asked: vec![(leader, node)] })
            }
        }
    }

    /// Begins at a leader. `reader` is the follower that reads, with its last vote.
    fn of_leader(replica: &'a Replica, reader: Option<(ReplicaId, Vote)>) -> Option<Self> {
        let claim = replica.claim()?;
        let reader = reader.filter(|(_, last)| *last <= claim.vote).map(|(reader, _)| reader);
        let agree: Vec<_> = reader.into_iter().chain([replica.id]).collect();
        let mut asked = Vec::new();
        if !claim.holds_with(agree.iter().copied()) {
            asked = replica.other_voters(claim.members());
            asked.retain(|(voter, _)| !agree.contains(voter));
        }
        Some(Self { replica, proof: Proof::Votes { claim, agree }, asked })
    }

    fn question(&self, other: ReplicaId) -> Bytes {
        let request = match &self.proof {
            Proof::Votes { claim, .. } => Request::Confirm(claim.vote),
            Proof::Index(_) => Request::ReadIndex(self.replica.log.vote()),
        };
        request.encode(&self.replica.envelope(other))
    }

    fn hear(&mut self, other: ReplicaId, reply: &Bytes) {
        match (Reply::decode(reply), &mut self.proof) {
            (Some(Reply::Confirmed(true)), Proof::Votes { agree, .. }) => agree.push(other),
            (Some(Reply::ReadIndex(told)), Proof::Index(index)) => *index = told,
            _ => {}
        }
    }

    /// Returns the last entry that reads have to see, if the answers confirm it.
    fn index(&self) -> Option<LogId> {
        match &self.proof {
            Proof::Votes { claim, agree } => {
                claim.holds_with(agree.iter().copied()).then(|| self.replica.settle(claim))?
            }
            Proof::Index(index) => *index,
        }
    }
}

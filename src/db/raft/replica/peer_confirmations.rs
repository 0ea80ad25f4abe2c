//! ReadIndex per peer: the requests of all groups to one peer share a message, and at most one such
//! message is in flight to each peer.
//!
//! Each group still runs the check of `quorum.rs`, one at a time. A check confirms only the reads
//! that were queued **before it began**, and counts only the replies to its own requests.
//!
//! Peers are independent, so a slow peer delays only the groups that it leads. A local leader asks
//! just enough voters for a quorum, preferably on peers that get a message anyway, and hedges by
//! asking the other voters after a delay.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kvstore_core::telemetry::ReplicaMetrics;
use kvstore_net::peers::transport::Transport;
use tokio::time::Instant;
use uuid::Uuid;

use super::batched_reads::{BATCH_TIMEOUT, Confirmation, send_together};
use super::quorum::HEDGE_DELAY;
use super::read_scheduler::ReadSlot;
use super::{Replica, Settings};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{GroupId, NodeName, ReplicaId};

/// How long the round-trip time of an unused peer is kept. A slow voter then gets another chance.
const PEER_RETENTION: Duration = Duration::from_secs(10);

/// The ReadIndex checks of a node's groups.
pub(super) struct PeerConfirmations {
    cluster: Uuid,
    transport: Arc<dyn Transport>,
    metrics: Arc<ReplicaMetrics>,
    timeout: Duration,
    /// The groups that have unconfirmed reads.
    groups: BTreeMap<GroupId, GroupReads>,
    peers: BTreeMap<NodeName, PeerState>,
    in_flight: FuturesUnordered<BoxFuture<'static, PeerReply>>,
    round: u64,
    next_hedge: Option<Instant>,
    extra_wait: Duration,
}

struct GroupReads {
    replica: Weak<Replica>,
    /// The reads that wait for the next check.
    queued: Vec<ReadSlot>,
    check: Option<Check>,
}

struct Check {
    /// The round in which the check began, which identifies it within its group.
    round: u64,
    began: Instant,
    hedge_delay: Duration,
    confirmation: Confirmation,
    /// The replicas whose replies are outstanding.
    awaited: Vec<ReplicaId>,
    reads: Vec<ReadSlot>,
}

struct PeerState {
    last_sent: Instant,
    is_in_flight: bool,
    /// The round-trip time of the last message, or `Duration::MAX` if that message failed.
    round_trip: Duration,
}

/// Identifies a request by its group, the round of its check, and the replica that it addresses.
type RequestKey = (GroupId, u64, ReplicaId);

/// The requests of one round, by peer.
type Outbox = BTreeMap<NodeName, (Vec<RequestKey>, Vec<Bytes>)>;

struct PeerReply {
    node: NodeName,
    requests: Vec<RequestKey>,
    /// One reply per request, or `None` if the message failed.
    replies: Option<Vec<Bytes>>,
}

impl PeerConfirmations {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            cluster: settings.cluster,
            transport: Arc::clone(&settings.transport),
            metrics: Arc::clone(&settings.metrics),
            timeout: settings.election_timeout,
            groups: BTreeMap::new(),
            peers: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            round: 0,
            next_hedge: None,
            extra_wait: Duration::ZERO,
        }
    }

    /// Queues a read for the next check of `group`.
    pub(super) fn push(&mut self, group: GroupId, replica: Weak<Replica>, read: ReadSlot) {
        let new = || GroupReads { replica: replica.clone(), queued: Vec::new(), check: None };
        let reads = self.groups.entry(group).or_insert_with(new);
        if !reads.replica.ptr_eq(&replica) {
            *reads = new();
        }
        reads.queued.push(read);
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Returns when a round is needed even if no read or reply arrives.
    pub(super) fn next_hedge(&self) -> Option<Instant> {
        self.next_hedge.filter(|_| self.has_reads())
    }

    /// Returns how much longer than [`BATCH_TIMEOUT`] a check may take on the slowest working link.
    pub(super) const fn extra_wait(&self) -> Duration {
        self.extra_wait
    }

    /// Begins and continues the checks whose peers are idle. Returns true if it sent any message.
    pub(super) fn send_round(&mut self, now: Instant) -> bool {
        self.round += 1;
        self.next_hedge = None;
        self.peers.retain(|_, peer| peer.is_in_flight || now - peer.last_sent < PEER_RETENTION);

        let mut groups = std::mem::take(&mut self.groups);
        for reads in groups.values_mut().filter(|reads| !reads.queued.is_empty()) {
            self.begin_check(reads, now);
        }

        let mut outbox = Outbox::new();
        // Followers go first, because only leaders have a choice of peers.
        for is_leader in [false, true] {
            for reads in groups.values_mut() {
                if let Some(check) = &mut reads.check
                    && check.confirmation.is_of_leader() == is_leader
                {
                    match reads.replica.upgrade() {
                        Some(replica) => self.add_requests(&replica, check, &mut outbox, now),
                        None => reads.check = None,
                    }
                }
            }
        }
        groups.retain(|_, reads| !reads.is_empty() && reads.replica.strong_count() > 0);
        self.groups = groups;

        let has_messages = !outbox.is_empty();
        for (node, (requests, messages)) in outbox {
            debug_assert!(self.in_flight_since(&node).is_none(), "one message per peer at a time");
            let round_trip = self.round_trip(&node);
            let peer = PeerState { last_sent: now, is_in_flight: true, round_trip };
            self.peers.insert(node.clone(), peer);
            let replies =
                send_together(&*self.transport, self.cluster, &node, messages, self.timeout);
            self.in_flight.push(Box::pin(async move {
                PeerReply { node, requests, replies: replies.await }
            }));
        }
        has_messages
    }

    /// Begins a check for the queued reads if possible. If the group has no leader or its peers are
    /// overdue, releases the reads unconfirmed instead, which also bounds the queue.
    fn begin_check(&self, reads: &mut GroupReads, now: Instant) {
        let is_overdue = |since: Instant| now - since >= BATCH_TIMEOUT + self.extra_wait;
        if let Some(check) = &reads.check {
            if is_overdue(check.began) {
                reads.queued.clear();
            }
            return;
        }

        let Some(confirmation) = reads.replica.upgrade().and_then(|it| Confirmation::of(&it))
        else {
            return reads.queued.clear();
        };
        let nodes = || confirmation.unasked.iter().map(|(_, node)| node);
        let is_local = confirmation.unasked.is_empty();
        if !is_local && nodes().all(|node| self.in_flight_since(node).is_some()) {
            if nodes().filter_map(|node| self.in_flight_since(node)).all(is_overdue) {
                reads.queued.clear();
            }
            return;
        }

        let fastest = nodes().map(|node| self.round_trip(node)).min().unwrap_or_default();
        reads.check = Some(Check {
            round: self.round,
            began: now,
            hedge_delay: HEDGE_DELAY + fastest.min(BATCH_TIMEOUT / 4) * 2,
            confirmation,
            awaited: Vec::new(),
            reads: std::mem::take(&mut reads.queued),
        });
        if is_local {
            reads.finish_check();
        }
    }

    /// Adds the requests that `check` still needs to `outbox`.
    fn add_requests(
        &mut self,
        replica: &Replica,
        check: &mut Check,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let hedge_at = check.began + check.hedge_delay;
        while now >= hedge_at || !check.confirmation.would_succeed_with(&check.awaited) {
            let unasked = check.confirmation.unasked.iter().map(|(_, node)| node).enumerate();
            let idle = unasked.filter(|(_, node)| self.in_flight_since(node).is_none());
            let best = idle.min_by_key(|(_, node)| {
                let round_trip = self.round_trip(node);
                (round_trip > check.hedge_delay, !outbox.contains_key(*node), round_trip)
            });
            let Some((position, _)) = best else { break };

            let (other, node) = check.confirmation.unasked.swap_remove(position);
            let (requests, messages) = outbox.entry(node).or_default();
            requests.push((replica.group, check.round, other));
            messages.push(check.confirmation.encode_request(replica, other));
            check.awaited.push(other);
        }

        if now < hedge_at && !check.confirmation.unasked.is_empty() {
            self.next_hedge = Some(self.next_hedge.map_or(hedge_at, |next| next.min(hedge_at)));
        }
    }

    /// Waits for a peer's reply, completes the checks that it decides, and returns its round-trip
    /// time. Returns `None` if no message is in flight. Cancellation loses no reply.
    pub(super) async fn handle_next_reply(&mut self) -> Option<Duration> {
        let PeerReply { node, requests, replies } = self.in_flight.next().await?;
        let peer = self.peers.get_mut(&node).expect("a peer with a message in flight is kept");
        let round_trip = peer.last_sent.elapsed();
        peer.is_in_flight = false;
        peer.round_trip = if replies.is_some() { round_trip } else { Duration::MAX };

        let working = self.peers.values().map(|it| it.round_trip).filter(|it| *it < self.timeout);
        // A read may wait for the message in flight and then for its own; the rest is a margin.
        self.extra_wait = (working.max().unwrap_or_default() * 3).min(self.timeout / 2);
        self.metrics.read_rounds.inc_by(replies.is_some().into());

        for (position, (group, round, other)) in requests.into_iter().enumerate() {
            let Some(reads) = self.groups.get_mut(&group) else { continue };
            let is_own = |check: &&mut Check| check.round == round;
            let Some(check) = reads.check.as_mut().filter(is_own) else { continue };
            check.awaited.retain(|awaited| *awaited != other);
            if let Some(replies) = &replies {
                check.confirmation.handle_reply(other, &replies[position]);
            }

            reads.finish_check();
            if reads.is_empty() {
                self.groups.remove(&group);
            }
        }
        Some(round_trip)
    }

    fn in_flight_since(&self, node: &NodeName) -> Option<Instant> {
        self.peers.get(node).filter(|peer| peer.is_in_flight).map(|peer| peer.last_sent)
    }

    fn round_trip(&self, node: &NodeName) -> Duration {
        self.peers.get(node).map_or(Duration::ZERO, |peer| peer.round_trip)
    }
}

impl GroupReads {
    const fn is_empty(&self) -> bool {
        self.check.is_none() && self.queued.is_empty()
    }

    /// Ends the check and releases its reads, unless further replies can change its result.
    fn finish_check(&mut self) {
        let is_decided = |check: &mut Check| {
            check.confirmation.would_succeed_with(&[])
                || check.awaited.is_empty() && check.confirmation.unasked.is_empty()
        };
        let Some(mut check) = self.check.take_if(is_decided) else { return };
        let Some(replica) = self.replica.upgrade() else { return };
        let Some(index) = check.confirmation.index(&replica) else { return };

        if injected_bugs::is(Bug::LateSharedRead) {
            check.reads.append(&mut self.queued);
        }
        replica.settings.metrics.reads_confirmed.inc_by(check.reads.len() as u64);
        for read in check.reads {
            read.confirm(index);
        }
    }
}

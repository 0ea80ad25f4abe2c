//! Suspects a leader's node that has gone silent, as a frozen machine or a lost region does.
//!
//! Raft's timers wait for the lease and then for a random timeout, which together take up to two
//! election timeouts. Here a node pings a peer whose heartbeats are overdue, and starts the poll
//! once the peer has been silent for one election timeout. The ping keeps a node that was paused
//! itself from blaming its leader.
//!
//! If the peer responds before Raft's timers would have expired, the suspicion was premature, and
//! the peer's silences are ignored until it has had none for [`DAMPING_PERIOD`]. Longer outages
//! cause no damping, because they would have caused an election anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use kvstore_net::peers::transport::Lane;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::suspicions::DAMPING_PERIOD;
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::node::coalesced_heartbeats::HEARTBEATS_PER_TIMEOUT;
use crate::raft::Replica;
use crate::raft::types::{NodeName, next_heartbeat};

/// The peers that are being pinged, and those whose silences are ignored.
#[derive(Default)]
pub(super) struct Silences {
    pinged: BTreeSet<NodeName>,
    /// When each peer's last premature suspicion ended.
    damped: BTreeMap<NodeName, Instant>,
}

impl Silences {
    /// True if `peer` has not responded since its heartbeats became overdue, and is not damped.
    pub(super) fn counts(&self, peer: &NodeName) -> bool {
        let is_damped = self.damped.get(peer).is_some_and(|at| at.elapsed() < DAMPING_PERIOD);
        self.pinged.contains(peer) && !is_damped
    }

    fn damp(&mut self, peer: &NodeName) {
        self.damped.retain(|_, at| at.elapsed() < DAMPING_PERIOD);
        if !injected_bugs::is(Bug::RepeatedShortSilence) {
            self.damped.insert(peer.clone(), Instant::now());
        }
    }
}

/// The last heartbeat of any group that a peer leads.
#[derive(Clone, Copy)]
struct LastHeartbeat {
    received: Instant,
    /// The time until the next one was due. The peer may have gone silent at any time in between.
    interval: Duration,
}

impl Node {
    /// Replaces the leaders on each peer that goes silent.
    pub(in crate::node) async fn react_to_silence(self: Arc<Self>) {
        let mut watched = BTreeSet::new();
        let mut watches = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(peer) = watches.next() => {
                    watched.remove(&peer);
                    continue;
                }
                () = self.next_silence_check() => {}
            }

            for (peer, last) in self.overdue_peers() {
                if watched.insert(peer.clone()) {
                    watches.push(self.watch_overdue_peer(peer, last));
                }
            }
        }
    }

    /// Waits for the next heartbeat interval in which this node has peers.
    async fn next_silence_check(&self) {
        loop {
            let version = self.meta.version();
            if self.meta.state().is_some_and(|state| state.members.len() > 1) {
                return next_heartbeat(self.settings.heartbeat_interval).await;
            }
            self.meta.changed(version).await;
        }
    }

    /// Returns the peers that lead local followers, all of which lack a heartbeat.
    fn overdue_peers(&self) -> Vec<(NodeName, LastHeartbeat)> {
        let replicas = self.replicas.load();
        let overdue = replicas.values().filter(|replica| replica.is_leader_overdue());
        let peers: BTreeSet<_> =
            overdue.filter_map(|it| it.node_of(it.followed_leader()?.node_id)).collect();

        let last_heartbeat = |peer: NodeName| {
            let followers: Vec<Arc<Replica>> = self.followers_of(&peer).into_values().collect();
            let received = followers.iter().map(|it| it.last_leader_contact()).max()?;
            let interval = if followers.iter().all(|replica| replica.is_asleep()) {
                self.settings.election_timeout / HEARTBEATS_PER_TIMEOUT
            } else {
                self.settings.heartbeat_interval
            };

            let is_overdue = followers.iter().all(|replica| replica.is_leader_overdue());
            is_overdue.then_some((peer, LastHeartbeat { received, interval }))
        };
        peers.into_iter().filter_map(last_heartbeat).collect()
    }

    /// Pings `peer`, and starts its replacement if it stays silent. Returns `peer` at the end.
    async fn watch_overdue_peer(&self, peer: NodeName, last: LastHeartbeat) -> NodeName {
        let timeout = self.settings.election_timeout;
        let suspect_at =
            (last.received + last.interval + timeout).max(Instant::now() + timeout / 2);
        let timers_expire_at = last.received + timeout * 2;
        self.failover.silences.lock().pinged.insert(peer.clone());

        let is_suspected = || self.failover.silences.lock().counts(&peer);
        let ping = async {
            let has_responded = self.responds_by(&peer, suspect_at + timeout).await;

            self.failover.silences.lock().pinged.remove(&peer);
            has_responded && Instant::now() < timers_expire_at
        };
        let replace = async {
            let voters = self.voters_beside(&peer);
            let probes = self.silent_voters(&voters, suspect_at);
            let (absent, ()) = join(probes, self.open_lanes(&voters, suspect_at)).await;
            sleep_until(suspect_at).await;

            // Only the ping may have been lost. A crash hint has its own poll.
            let is_silent = self.failover.silences.lock().pinged.contains(&peer)
                && self.followers_of(&peer).values().all(|replica| replica.is_leader_overdue())
                && self.failover.suspected_since(&peer).is_none();
            if is_silent {
                self.replace_leaders_on(&peer, suspect_at, &absent, is_suspected).await;
            }
            is_silent
        };

        let (is_back_early, was_silent) = join(ping, replace).await;
        if is_back_early && was_silent {
            self.failover.silences.lock().damp(&peer);
        }
        peer
    }

    /// Returns the other voters of the groups that `leader` leads.
    fn voters_beside(&self, leader: &NodeName) -> BTreeSet<NodeName> {
        let followers = self.followers_of(leader);
        let mut voters: BTreeSet<_> = followers.values().flat_map(|it| it.voter_nodes()).collect();
        voters.remove(leader);
        voters.remove(self.name());
        voters
    }

    /// Returns the `voters` that do not respond by `deadline`. They may be in the leader's region, and
    /// each poll would otherwise wait for them.
    async fn silent_voters(
        &self,
        voters: &BTreeSet<NodeName>,
        deadline: Instant,
    ) -> BTreeSet<NodeName> {
        let responses = join_all(voters.iter().map(|node| self.responds_by(node, deadline))).await;
        let voters = voters.iter().zip(responses);
        voters.filter(|(_, has_responded)| !has_responded).map(|(node, _)| node.clone()).collect()
    }

    /// Pings `peer` until it responds, and returns false at `deadline`. A ping fails early when its
    /// connection is closed, which does not show whether the peer is silent.
    async fn responds_by(&self, peer: &NodeName, deadline: Instant) -> bool {
        let pings = async {
            while !self.settings.responds(peer).await {
                sleep(self.settings.heartbeat_interval).await;
            }
        };
        timeout_at(deadline, pings).await.is_ok()
    }

    /// Opens the lanes that only a leader and its followers use. Their handshakes would otherwise
    /// delay the first writes after an election by several round trips.
    async fn open_lanes(&self, voters: &BTreeSet<NodeName>, deadline: Instant) {
        let limit = deadline.saturating_duration_since(Instant::now());
        let ping = |node, lane| self.settings.transport.call(node, lane, Bytes::new(), limit);
        let pings = voters.iter().flat_map(|it| [ping(it, Lane::Entries), ping(it, Lane::Callers)]);
        let _ = timeout_at(deadline, join_all(pings)).await;
    }
}

//! Fast failover: elects new leaders as soon as a quorum has evidence that a leader's node is
//! down, instead of waiting for Raft's timers. `docs/internals/failover.md` has the design.
//!
//! The evidence is the transport's crash hint (`suspicions`), or an election timeout of `silence`.
//! Either may be false. A node that suspects a peer polls the other voters of the groups which that
//! peer leads. All voters derive the same candidate from the responses (`candidate`), so the vote
//! does not split.
//!
//! Safety depends only on lease waivers (`waivers`). Any other error here costs an election, and
//! Raft's own timers remain as the fallback.

mod candidate;
mod messages;
mod silence;
mod suspicions;
mod waivers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::candidate::{Campaign, choose_candidate};
use self::messages::{GroupTerm, POLL, Rank, Stance, Supporter};
use self::silence::Silences;
use self::suspicions::{HINT_DURATION_MIN, Suspicions};
use super::leader_placement::{Fitness, placement_position};
use crate::injected_bugs::{self, Bug};
use crate::node::Host;
use crate::node::health::HealthMonitor;
use crate::node::leader_placement::LeaderBalancer;
use crate::raft::Replica;
use crate::raft::types::NodeName;

/// The shortest pause between two polls. Later pauses are a tenth of the suspicion's age.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(50);

/// The first timeout of a poll among nearby nodes.
const POLL_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Polling ends after this many election timeouts, when Raft's own timers have expired.
const POLL_TIMEOUTS: u32 = 2;

/// A voter with more unapplied entries is a poor candidate, because a new leader serves no request
/// until it has applied its log.
const APPLY_BACKLOG_MAX: u64 = 256;

/// A node's state for fast failover.
pub(super) struct Failover {
    started: Instant,
    waives_leases: AtomicBool,
    /// True if only Raft's timers replace a leader.
    #[cfg(any(test, feature = "simulation"))]
    is_disabled: AtomicBool,
    suspicions: Mutex<Suspicions>,
    silences: Mutex<Silences>,
}

impl Failover {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            waives_leases: AtomicBool::new(false),
            #[cfg(any(test, feature = "simulation"))]
            is_disabled: AtomicBool::new(false),
            suspicions: Mutex::default(),
            silences: Mutex::default(),
        }
    }

    pub(super) fn enable_waivers(&self) {
        self.waives_leases.store(true, Ordering::Release);
    }

    fn waives_leases(&self) -> bool {
        self.waives_leases.load(Ordering::Acquire)
    }

    fn suspected_since(&self, peer: &NodeName) -> Option<Instant> {
        self.suspicions.lock().since(peer)
    }
}

/// Replaces the leaders of a crashed or silent peer before the election timeout.
pub struct EarlyElections {
    host: Arc<Host>,
    health: Arc<HealthMonitor>,
    leaders: Arc<LeaderBalancer>,
    failover: Failover,
}

impl EarlyElections {
    pub(in crate::node) fn new(
        host: &Arc<Host>,
        health: &Arc<HealthMonitor>,
        leaders: &Arc<LeaderBalancer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            health: Arc::clone(health),
            leaders: Arc::clone(leaders),
            failover: Failover::new(),
        })
    }

    /// Leaves elections to Raft's timers, so that a test can check this fallback.
    #[cfg(any(test, feature = "simulation"))]
    pub fn disable_early_elections(&self) {
        self.failover.is_disabled.store(true, Ordering::Release);
    }

    /// Replaces the leaders on each peer that appears to have crashed.
    pub(super) async fn react_to_crash_hints(self: Arc<Self>) {
        let hints = self.host.settings.transport.crash_hints();
        let mut hinted = hints.subscribe();
        hinted.mark_changed();

        let mut failovers = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                changed = hinted.changed() => changed.expect("`hints` holds the sender"),
                Some(()) = failovers.next() => continue,
            }

            let now = Instant::now();
            let suspects = self.failover.suspicions.lock().update(&hinted.borrow_and_update(), now);
            for suspect in suspects {
                failovers.push(self.replace_crashed_leaders(suspect, now));
            }
        }
    }

    async fn replace_crashed_leaders(&self, suspect: NodeName, since: Instant) {
        sleep(HINT_DURATION_MIN).await;
        let is_suspected = || self.failover.suspected_since(&suspect) == Some(since);
        self.replace_leaders_on(&suspect, since, &BTreeSet::new(), is_suspected).await;
    }

    /// Polls the voters of the groups that `suspect` leads, except the `absent` ones, until each group
    /// has an election or the suspicion that began at `since` ends.
    async fn replace_leaders_on(
        &self,
        suspect: &NodeName,
        since: Instant,
        absent: &BTreeSet<NodeName>,
        is_suspected: impl Fn() -> bool,
    ) {
        #[cfg(any(test, feature = "simulation"))]
        if self.failover.is_disabled.load(Ordering::Acquire) {
            return;
        }

        let mut groups = self.followers_of(suspect);
        while is_suspected()
            && !groups.is_empty()
            && since.elapsed() < self.host.settings.election_timeout * POLL_TIMEOUTS
        {
            // The timeout starts short, in case another voter is frozen, and grows for slow voters.
            let timeout = POLL_TIMEOUT_MIN.max(since.elapsed() * 2)
                + self.health.health_table.round_trip_allowance();
            let is_polled = |node: &NodeName| node != suspect && !absent.contains(node);
            let stances = self.poll_voters(&groups, is_polled, timeout).await;
            if !is_suspected() {
                return;
            }

            let campaigns = groups.iter().map(|(term, it)| campaign(it, *term, &stances[term]));
            let started: Vec<_> = join_all(campaigns).await.into_iter().flatten().collect();
            if !started.is_empty() {
                tracing::info!(
                    leader = %suspect,
                    groups = started.len(),
                    waived = started.iter().any(|(_, it)| *it == Campaign::WithWaiver),
                    after = ?since.elapsed(),
                    "starting elections early, because a quorum finds the leader's node down"
                );
            }
            for (term, _) in &started {
                groups.remove(term);
            }

            sleep(POLL_PAUSE_MIN.max(since.elapsed() / 10)).await;
            groups.retain(|term, replica| replica.followed_leader() == Some(term.leader()));
        }
    }

    /// Returns the local voters whose leader is on `peer`.
    fn followers_of(&self, peer: &NodeName) -> BTreeMap<GroupTerm, Arc<Replica>> {
        let mut followers = BTreeMap::new();
        for (group, replica) in self.host.replicas.load().iter() {
            if let Some(leader) = replica.followed_leader()
                && replica.node_of(leader.node_id).as_ref() == Some(peer)
            {
                followers.insert(GroupTerm::new(*group, leader), Arc::clone(replica));
            }
        }
        followers
    }

    /// Returns the stances of each group's voters, including the local one. Sends one request per
    /// peer, and omits the peers that do not respond.
    async fn poll_voters(
        &self,
        groups: &BTreeMap<GroupTerm, Arc<Replica>>,
        is_polled: impl Fn(&NodeName) -> bool,
        timeout: Duration,
    ) -> BTreeMap<GroupTerm, Vec<Stance>> {
        let mut requests = BTreeMap::<NodeName, Vec<GroupTerm>>::new();
        for (term, replica) in groups {
            for node in replica.voter_nodes() {
                requests.entry(node).or_default().push(*term);
            }
        }
        requests.retain(|node, _| node != self.host.name() && is_polled(node));

        let calls =
            requests.iter().map(|(peer, terms)| POLL.call(&self.host, peer, terms, timeout));
        let responses = join_all(calls).await;

        let mut stances: BTreeMap<_, _> =
            groups.keys().map(|term| (*term, vec![self.stance(*term)])).collect();
        for (terms, response) in requests.values().zip(responses) {
            for (term, stance) in terms.iter().zip(response.unwrap_or_default()) {
                stances.entry(*term).or_default().push(stance);
            }
        }
        stances
    }

    /// Responds to a poll, which changes no state.
    pub(super) fn respond_to_failover_poll(&self, payload: &[u8]) -> Option<Bytes> {
        POLL.respond(payload, |terms| terms.iter().map(|term| self.stance(*term)).collect())
    }

    fn stance(&self, term: GroupTerm) -> Stance {
        let Some(replica) = self.host.replica(term.group()) else { return Stance::Abstains };
        if replica.log().vote().is_some_and(|vote| vote.leader_id > term.leader()) {
            return Stance::HasNewerVote;
        }
        self.supporter(&replica, term).map_or(Stance::Abstains, Stance::Supports)
    }

    /// Describes `replica` if it follows the leader of `term`, and this node suspects that leader.
    fn supporter(&self, replica: &Replica, term: GroupTerm) -> Option<Supporter> {
        replica.check_alive().ok()?;
        let leader = replica.followed_leader().filter(|leader| *leader == term.leader())?;
        let peer = replica.node_of(leader.node_id)?;
        let has_hint = self.failover.suspected_since(&peer).is_some()
            || injected_bugs::is(Bug::HintWithoutQuorum);
        let is_silent = self.failover.silences.lock().counts(&peer) && !replica.withholds_vote();
        if !has_hint && !is_silent {
            return None;
        }

        let state = self.host.meta.state()?;
        let last = replica.log().last_log_id()?;
        let is_stopping = self.host.stopping.is_cancelled();
        let rank = Rank {
            fitness: if is_stopping {
                Fitness::Unable
            } else {
                self.leaders.fitness(&state, self.host.name())
            },
            has_backlog: last.index.saturating_sub(replica.applied_index()) > APPLY_BACKLOG_MAX,
            position: placement_position(&state, replica.group(), self.host.name()),
        };

        Some(Supporter {
            replica: replica.id(),
            last_term: GroupTerm::new(replica.group(), last.leader_id),
            last_index: last.index,
            rank,
            // After a silence the lease has expired, and a pre-vote spares a leader that returns.
            has_waiver: has_hint && replica.waiver_response(leader) == Some(true)
                || injected_bugs::is(Bug::HintOverridesLease),
            withholds_vote: replica.withholds_vote(),
        })
    }
}

/// Starts an election if `replica` is the chosen candidate, and returns which term it ends, and how.
async fn campaign(
    replica: &Replica,
    term: GroupTerm,
    stances: &[Stance],
) -> Option<(GroupTerm, Campaign)> {
    let (candidate, campaign) = choose_candidate(term, stances, |it| replica.is_quorum(it))?;
    if candidate != replica.id() {
        return None;
    }

    let has_started = match campaign {
        Campaign::WithWaiver => replica.campaign_with_waiver(term.leader()).await,
        Campaign::WithPreVote => replica.campaign_with_pre_vote().await,
    };
    has_started.then_some((term, campaign))
}

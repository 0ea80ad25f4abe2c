//! Decides which network faults this node has, by comparing its links with those of its peers.
//!
//! A node cannot judge a link alone, because a silent peer may be dead, and a long round trip may be
//! normal for the cluster. Every verdict therefore needs a third node that does better.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::link::{LinkMeter, ROUND_TRIP_FLOOR};
use super::probation::Probation;
use crate::raft::health::{
    Connectivity, HealthTable, LinkFault, LinkHealth, LinkReport, LinkState, NetworkReport,
    REPORT_TTL, REPORTED_LINKS_MAX, SLOWDOWN_FACTOR,
};
use crate::raft::types::NodeName;

/// A throughput of this many bytes per second (20 Mbit/s) is acceptable unless round trips are long.
pub(super) const THROUGHPUT_FLOOR: u64 = 2_500_000;

/// The fault of a link must last for this many samples, because nodes notice at different times that
/// a peer has stopped, returned or slowed down.
const CONFIRMATION_SAMPLES: u32 = 9;

/// The number of consecutive samples at which a condition held.
#[derive(Debug, Clone, Copy, Default)]
struct Streak(u32);

impl Streak {
    const fn record(&mut self, holds: bool) {
        self.0 = if holds { self.0.saturating_add(1) } else { 0 };
    }

    const fn is_confirmed(self) -> bool {
        self.0 >= CONFIRMATION_SAMPLES
    }
}

/// The link to another member, and that member's latest report.
#[derive(Debug, Default)]
struct PeerLink {
    meter: LinkMeter,
    report: Option<(NetworkReport, Instant)>,
    /// The link is down, although a third node reaches the peer.
    severed: Streak,
    /// The link is much slower than the path through a third node.
    delayed: Streak,
}

impl PeerLink {
    fn report(&self) -> Option<&NetworkReport> {
        let (report, received) = self.report.as_ref()?;
        (received.elapsed() < REPORT_TTL).then_some(report)
    }

    /// Returns the peer's view of its own link to `node`.
    fn link_to(&self, node: &NodeName) -> Option<LinkReport> {
        self.report()?.links.get(node).copied()
    }

    fn fault(&self) -> Option<LinkFault> {
        if self.severed.is_confirmed() {
            return Some(LinkFault::Severed);
        }
        let is_peer_slow = self.report().is_some_and(|report| report.connectivity.is_slow);
        (is_peer_slow || self.delayed.is_confirmed()).then_some(LinkFault::Slow)
    }
}

/// This node's links, and the verdicts about them.
#[derive(Debug, Default)]
pub(in crate::node) struct LinkMonitor {
    peers: BTreeMap<NodeName, PeerLink>,
    /// This node's report, without the links.
    own: NetworkReport,
    flapping: Streak,
    slowness: Probation,
    poor_links: Probation,
}

impl LinkMonitor {
    /// Advances by one sample. `delivered_bytes` has the transport's counter for each other member.
    pub(super) fn sample(
        &mut self,
        delivered_bytes: &BTreeMap<&NodeName, u64>,
        table: &HealthTable,
    ) {
        self.peers.retain(|node, _| delivered_bytes.contains_key(node));
        for (&node, &bytes) in delivered_bytes {
            // A node with a hung disk sends reports, but may be unable to respond to requests.
            let is_excused = table.peer(node).is_some_and(|health| health.sample.is_stalled());
            self.peers.entry(node.clone()).or_default().meter.sample(bytes, is_excused);
        }

        self.own.samples += 1;
        self.own.round_trip = median(self.peers.values().filter_map(|it| it.meter.round_trip()));
    }

    /// Updates the verdicts after a sample. `own` is this node's name.
    pub(super) fn assess(&mut self, own: &NodeName) {
        let judge = |(node, peer): (&NodeName, &PeerLink)| {
            let is_down = peer.meter.is_down() || peer.link_to(own).is_some_and(|it| it.is_down);
            let round_trip = peer.meter.round_trip().unwrap_or_default();
            let is_severed = is_down && self.detours(node).next().is_some();
            let is_delayed = round_trip >= ROUND_TRIP_FLOOR
                && self.detours(node).any(|detour| is_much_longer(round_trip, detour));
            (is_severed, is_delayed)
        };
        let verdicts: Vec<_> = self.peers.iter().map(judge).collect();
        for (peer, (is_severed, is_delayed)) in self.peers.values_mut().zip(verdicts) {
            peer.severed.record(is_severed);
            peer.delayed.record(is_delayed);
        }
        self.flapping.record(self.causes_flapping(own));

        let now = Instant::now();
        if self.flapping.is_confirmed() || self.peers.values().any(|it| it.delayed.is_confirmed()) {
            self.poor_links.record_fault(now);
        }
        if self.own.is_suspect && self.is_majority(|peer| is_much_slower(&self.own, peer)) {
            self.slowness.record_fault(now);
        }

        let severed = self.peers.values().filter(|peer| peer.severed.is_confirmed());
        self.own.connectivity = Connectivity {
            severed_links: severed.count() as u64,
            is_slow: self.slowness.is_active(now),
            has_poor_link: self.poor_links.is_active(now),
        };
    }

    /// Returns the round-trip time of each working path to `node` through a third node.
    fn detours(&self, node: &NodeName) -> impl Iterator<Item = Duration> {
        self.peers.values().filter_map(move |third| {
            let second = third.link_to(node).filter(|link| !link.is_down)?;
            let first = third.meter.report().filter(|link| !link.is_down)?;
            Some(first.round_trip_max + second.round_trip_max)
        })
    }

    /// Returns true if a flapping link is attributed to this node, and another node has fewer such
    /// links. A link is attributed to the end that has more of them, and to both ends in a tie.
    fn causes_flapping(&self, own: &NodeName) -> bool {
        let flapping = || self.peers.values().filter(|peer| peer.meter.is_flapping());
        let own_count = flapping().count();
        let count = |peer: &NetworkReport| peer.links.values().filter(|it| it.is_flapping).count();

        let is_attributed = flapping()
            .filter(|peer| peer.link_to(own).is_some_and(|link| link.is_flapping))
            .filter_map(PeerLink::report)
            .any(|peer| count(peer) <= own_count);
        is_attributed && self.reports().any(|peer| count(peer) < own_count)
    }

    fn reports(&self) -> impl Iterator<Item = &NetworkReport> {
        self.peers.values().filter_map(PeerLink::report)
    }

    /// Returns true if the peers that satisfy `condition` are a majority of all members.
    fn is_majority(&self, condition: impl Fn(&NetworkReport) -> bool) -> bool {
        2 * self.reports().filter(|peer| condition(peer)).count() > self.peers.len() + 1
    }

    /// Returns true if this node's round trips are much longer than those of a majority. The cause
    /// may be distance, or a queue of the node's own traffic.
    pub(super) fn has_long_round_trips(&self) -> bool {
        self.own.round_trip >= ROUND_TRIP_FLOOR
            && self.is_majority(|peer| is_much_longer(self.own.round_trip, peer.round_trip))
    }

    /// Returns the round-trip time that is normal among the peers.
    pub(super) fn typical_round_trip(&self) -> Duration {
        median(self.reports().map(|peer| peer.round_trip))
    }

    pub(super) fn has_suspect_peer(&self) -> bool {
        self.reports().any(|peer| peer.is_suspect)
    }

    /// Stores this node's throughput. `has_symptoms` is false if it was measured only for a peer.
    pub(super) fn set_throughput(&mut self, throughput: Option<u64>, has_symptoms: bool) {
        let is_low = |rate| rate < THROUGHPUT_FLOOR || self.has_long_round_trips();
        self.own.is_suspect = has_symptoms && throughput.is_some_and(is_low);
        self.own.throughput = throughput;
    }

    /// Returns the reachable peers whose own network is not suspect, nearest first.
    pub(super) fn probe_targets(&self) -> Vec<NodeName> {
        let sound =
            self.peers.iter().filter(|(_, it)| it.report().is_some_and(|it| !it.is_suspect));
        let mut targets: Vec<_> =
            sound.filter_map(|(node, peer)| Some((peer.meter.round_trip()?, node))).collect();
        targets.sort_unstable();
        targets.into_iter().map(|(_, node)| node.clone()).collect()
    }

    /// Returns the meter of the link to `node`, if that node is a member.
    pub(super) fn meter(&mut self, node: &NodeName) -> Option<&mut LinkMeter> {
        Some(&mut self.peers.get_mut(node)?.meter)
    }

    pub(super) fn record_report(&mut self, node: &NodeName, report: Option<NetworkReport>) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.report = report.map(|report| (report, Instant::now()));
        }
    }

    pub(super) fn report_for(&self, recipient: &NodeName) -> NetworkReport {
        let recipient = self.peers.get(recipient);
        let links = self.peers.iter().filter_map(|(node, peer)| {
            let link = peer.meter.report()?;
            let is_wanted = recipient.and_then(|it| it.link_to(node)).is_some_and(is_abnormal);
            (is_wanted || is_abnormal(link)).then(|| (node.clone(), link))
        });
        NetworkReport { links: links.take(REPORTED_LINKS_MAX).collect(), ..self.own }
    }

    pub(super) const fn connectivity(&self) -> Connectivity {
        self.own.connectivity
    }

    /// Returns the faults that the peer `node` reports, or `None` if the link to it is down.
    pub(super) fn connectivity_of(&self, node: &NodeName) -> Option<Connectivity> {
        let peer = self.peers.get(node).filter(|peer| !peer.meter.is_down())?;
        Some(peer.report().map(|report| report.connectivity).unwrap_or_default())
    }

    pub(super) fn faults(&self) -> BTreeMap<NodeName, LinkFault> {
        self.peers.iter().filter_map(|(node, peer)| Some((node.clone(), peer.fault()?))).collect()
    }

    pub(super) fn links(&self) -> BTreeMap<NodeName, LinkHealth> {
        let health = |peer: &PeerLink| {
            let state = if peer.meter.is_down() {
                LinkState::Down
            } else if peer.meter.is_flapping() {
                LinkState::Flapping
            } else if self.own.connectivity.is_slow || peer.fault() == Some(LinkFault::Slow) {
                LinkState::Slow
            } else {
                LinkState::Up
            };
            LinkHealth { state, round_trip: peer.meter.round_trip() }
        };
        self.peers.iter().map(|(node, peer)| (node.clone(), health(peer))).collect()
    }
}

fn is_abnormal(link: LinkReport) -> bool {
    link.is_down || link.is_flapping || link.round_trip_max >= ROUND_TRIP_FLOOR
}

fn is_much_longer(round_trip: Duration, other: Duration) -> bool {
    round_trip / SLOWDOWN_FACTOR >= other
}

/// Returns true if the suspect node `own` has a much slower network than `peer`.
fn is_much_slower(own: &NetworkReport, peer: &NetworkReport) -> bool {
    let Some((own_rate, peer_rate)) = own.throughput.zip(peer.throughput) else { return false };

    // A busy node needs a wider margin, because short probes overestimate an idle, shaped link.
    let factor = if own_rate < THROUGHPUT_FLOOR { SLOWDOWN_FACTOR } else { SLOWDOWN_FACTOR.pow(2) };
    // Long round trips limit the probes' rate, which is no fault if the peer's are long too.
    let is_comparable =
        own.round_trip < ROUND_TRIP_FLOOR / 2 || is_much_longer(own.round_trip, peer.round_trip);
    is_comparable && own_rate < peer_rate / u64::from(factor)
}

/// Returns the lower median, or zero if there are no values.
fn median(round_trips: impl Iterator<Item = Duration>) -> Duration {
    let mut sorted: Vec<_> = round_trips.collect();
    sorted.sort_unstable();
    sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

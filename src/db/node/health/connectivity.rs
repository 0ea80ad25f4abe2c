//! Decides which network faults this node has, by comparing its links with those of its peers.
//!
//! A node cannot judge a link alone, because a silent peer may be dead, and a long round trip may be
//! normal for the cluster. Every verdict therefore needs a third node that does better.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::SAMPLE_INTERVAL;
use super::jitter::{JITTER_FLOOR, JITTER_SUSPECT};
use super::link::{LinkMeter, ROUND_TRIP_FLOOR};
use super::probation::Probation;
use crate::injected_bugs::{self, Bug};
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

/// The inverse weight of one sample in the moving average of this node's traffic.
const TRAFFIC_SAMPLES: u64 = 16;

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
    /// The link has much more jitter than the path through a third node.
    jittery: Probation,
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
        let is_link_slow = self.delayed.is_confirmed() || self.jittery.is_active(Instant::now());
        (is_peer_slow || is_link_slow).then_some(LinkFault::Slow)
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
    /// Most of this node's links have much more jitter than the links between its peers.
    is_jitter_outlier: bool,
    /// The transport's counters at the last sample, summed over all peers.
    delivered_bytes: u64,
    /// The moving average of the bytes delivered per sample, over the samples with late responses.
    bytes_while_late: u64,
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

        let total: u64 = delivered_bytes.values().sum();
        let bytes = total.saturating_sub(std::mem::replace(&mut self.delivered_bytes, total));
        if self.has_late_link() {
            self.bytes_while_late =
                (self.bytes_while_late * (TRAFFIC_SAMPLES - 1) + bytes) / TRAFFIC_SAMPLES;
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
        self.assess_link_jitter(own, now);
        self.assess_node_jitter(now);

        let severed = self.peers.values().filter(|peer| peer.severed.is_confirmed());
        self.own.connectivity = Connectivity {
            severed_links: severed.count() as u64,
            is_slow: self.slowness.is_active(now),
            has_poor_link: self.poor_links.is_active(now),
        };
    }

    /// Finds the links with much more jitter than a detour. Load on either end cannot cause that,
    /// because it would delay the detour too.
    fn assess_link_jitter(&mut self, own: &NodeName, now: Instant) {
        let judge = |(node, peer): (&NodeName, &PeerLink)| {
            let jitter = peer.meter.jitter;
            let floor = jitter_floor(&peer.jittery, now);
            let is_better = |third: &PeerLink| {
                let has_measured = third.report().is_some_and(|report| report.jitter.is_some());
                let second = third.link_to(node).filter(|link| has_measured && !link.is_down);
                second.zip(third.meter.round_trip()).is_some_and(|(second, round_trip)| {
                    outweighs(jitter.low, third.meter.jitter.high + second.jitter, round_trip)
                })
            };

            jitter.is_late
                && jitter.low >= floor
                && peer.link_to(own).is_some_and(|link| link.jitter >= floor)
                && self.peers.values().any(is_better)
        };

        let verdicts: Vec<_> = self.peers.iter().map(judge).collect();
        for (peer, is_jittery) in self.peers.values_mut().zip(verdicts) {
            if is_jittery {
                peer.jittery.record_fault(now);
                self.poor_links.record_fault(now);
            }
        }
    }

    /// Decides whether this node's whole network has much more jitter than that of a majority.
    fn assess_node_jitter(&mut self, now: Instant) {
        let jitter = median(self.working_links().map(|(_, link)| link.jitter.low));
        let often_late = self.working_links().filter(|(_, link)| link.jitter.is_often_late).count();
        let is_significant = jitter >= jitter_floor(&self.slowness, now)
            || 2 * often_late > self.working_links().count();
        self.is_jitter_outlier = is_significant
            && self.is_majority(|peer| {
                peer.jitter.is_some_and(|other| outweighs(jitter, other, peer.round_trip))
            });
        if !self.is_jitter_outlier || !self.has_late_link() {
            return;
        }

        // Bursts that saturate this node's interface would also saturate its successor's. The floor
        // is needed because a narrow link can be busy with an append that is not counted yet.
        let traffic = u128::from(self.bytes_while_late) * 1_000 / SAMPLE_INTERVAL.as_millis();
        let needed = (traffic * u128::from(SLOWDOWN_FACTOR.pow(2))).max(THROUGHPUT_FLOOR.into());
        let has_headroom = self.is_majority(|peer| peer.throughput.map(u128::from) >= Some(needed));
        tracing::debug!(?jitter, traffic, has_headroom, "this node's links have unusual jitter");

        // A slow node has already given up its leaderships, so they cannot be the cause.
        if has_headroom
            || self.slowness.is_active(now)
            || injected_bugs::is(Bug::SelfInflictedJitter)
        {
            self.slowness.record_fault(now);
        }
    }

    fn working_links(&self) -> impl Iterator<Item = (&NodeName, &LinkMeter)> {
        self.peers.iter().map(|(node, peer)| (node, &peer.meter)).filter(|(_, it)| !it.is_down())
    }

    fn has_late_link(&self) -> bool {
        self.peers.values().any(|peer| peer.meter.jitter.is_late)
    }

    /// Returns true if any link in the cluster has suspect jitter. All links are then measured at
    /// every sample, because a link with fewer requests would have fewer late responses.
    pub(super) fn has_suspect_jitter(&self) -> bool {
        let own = self.peers.values().map(|peer| peer.meter.jitter.high);
        let reported = self.reports().flat_map(|peer| peer.links.values()).map(|link| link.jitter);
        own.chain(reported).any(|jitter| jitter >= JITTER_SUSPECT)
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
        let others = self.working_links().filter(|(node, _)| *node != recipient);
        let jitter = median(others.map(|(_, link)| link.jitter.high));

        let recipient = self.peers.get(recipient);
        let links = self.peers.iter().filter_map(|(node, peer)| {
            let link = peer.meter.report()?;
            let is_wanted = recipient.and_then(|it| it.link_to(node)).is_some_and(is_abnormal);
            (is_wanted || is_abnormal(link)).then(|| (node.clone(), link))
        });
        NetworkReport {
            links: links.take(REPORTED_LINKS_MAX).collect(),
            jitter: Some(jitter),
            is_suspect: self.own.is_suspect || self.is_jitter_outlier,
            ..self.own
        }
    }

    pub(super) const fn connectivity(&self) -> Connectivity {
        self.own.connectivity
    }

    /// Returns the faults that the peer `node` reports, or `None` if the link to it is down.
    pub(super) fn connectivity_of(&self, node: &NodeName) -> Option<Connectivity> {
        let peer = self.peers.get(node).filter(|peer| !peer.meter.is_down())?;
        Some(peer.report().map_or_default(|report| report.connectivity))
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
    link.is_down
        || link.is_flapping
        || link.round_trip_max >= ROUND_TRIP_FLOOR
        || link.jitter >= JITTER_SUSPECT
}

/// Halves the floor during a probation, so that jitter near the floor does not keep moving leaders.
fn jitter_floor(probation: &Probation, now: Instant) -> Duration {
    if probation.is_active(now) { JITTER_FLOOR / 2 } else { JITTER_FLOOR }
}

/// Returns true if `jitter` makes another path preferable, although that path may be longer.
fn outweighs(jitter: Duration, other_jitter: Duration, other_round_trip: Duration) -> bool {
    is_much_longer(jitter, other_jitter) && jitter >= other_round_trip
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

//! Detects gray failures, in which a node is alive but much slower than its peers, out of space or
//! badly connected.
//!
//! Each node measures itself (`meters`) and its links (`link`, `jitter`, `throughput`), and exchanges
//! the results with the other members (`exchange`). It then decides whether it is **degraded**
//! (`detector`) or has network faults (`connectivity`). In both cases `node/leader_placement` moves
//! its leaderships away. A severely degraded node also **withdraws**: it is not ready, and turns its
//! clients away. `docs/internals/node-health.md` has the design.
//!
//! The monitor task must keep running while the disk hangs, so it never takes a lock that is held
//! during disk I/O. The disk is probed from a separate task.

mod connectivity;
mod detector;
mod exchange;
mod history;
mod jitter;
mod link;
mod meters;
mod persistence;
mod probation;
mod probes;
mod throughput;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::ClusterState;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::connectivity::LinkMonitor;
use self::detector::Detector;
use self::meters::Meters;
use self::probes::ProbeCounts;
use crate::injected_bugs::{self, Bug};
use crate::node::Host;
use crate::raft::health::{Connectivity, Degradation, HealthTable, LinkHealth, NodeHealth};
use crate::raft::types::{NodeName, next_heartbeat};

/// Interval between two samples. It is a multiple of the default heartbeat interval, so that both
/// timers share a wakeup.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);

/// A node compares itself only with reports that are younger than this.
const COMPARISON_AGE_MAX: Duration = Duration::from_millis(1_500);

/// Assesses this node and its links, and exchanges the results with the other nodes.
pub struct HealthMonitor {
    pub(super) host: Arc<Host>,
    pub(super) health_table: Arc<HealthTable>,
    pub(super) links: Mutex<LinkMonitor>,
}

impl HealthMonitor {
    pub(in crate::node) fn new(host: &Arc<Host>, health_table: &Arc<HealthTable>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            health_table: Arc::clone(health_table),
            links: Mutex::default(),
        })
    }

    /// Returns the network faults of a member, which may be this node, or `None` if the member is
    /// unreachable.
    pub(super) fn connectivity_of(&self, node: &NodeName) -> Option<Connectivity> {
        let links = self.links.lock();
        if node == self.host.name() {
            Some(links.connectivity())
        } else {
            links.connectivity_of(node)
        }
    }

    /// Returns false if the link to the peer `node` is down or has failed recently.
    pub(super) fn has_stable_link(&self, node: &NodeName) -> bool {
        self.links.lock().meter(node).is_none_or(|link| link.is_stable())
    }

    /// Monitors this node's health whenever it has peers that report theirs.
    pub(super) async fn monitor_health(self: Arc<Self>) {
        loop {
            let version = self.host.meta.version();
            if self.monitored_cluster().is_none() {
                self.host.meta.changed(version).await;
                continue;
            }

            let mut meters = Meters::start();
            let mut detector = Detector::default();
            while let Some(state) = self.monitored_cluster() {
                self.health_table.suspension.tick();
                self.assess_health(&state, &mut meters, &mut detector);
                next_heartbeat(SAMPLE_INTERVAL).await;
            }

            self.health_table.suspension.stop();
            self.health_table.set_own(None);
            self.health_table.set_link_faults(BTreeMap::new());
            *self.links.lock() = LinkMonitor::default();
        }
    }

    fn monitored_cluster(&self) -> Option<Arc<ClusterState>> {
        let state = self.host.meta.state()?;
        let is_monitored = state.members.len() > 1 && !injected_bugs::is(Bug::UnmonitoredHealth);
        is_monitored.then_some(state)
    }

    fn compares_links(&self) -> bool {
        self.monitored_cluster().is_some() && !injected_bugs::is(Bug::UncomparedLinks)
    }

    fn assess_health(
        self: &Arc<Self>,
        state: &ClusterState,
        meters: &mut Meters,
        detector: &mut Detector,
    ) {
        let peers = self.replica_peers(state).into_iter();
        let peers: Vec<_> =
            peers.map(|node| self.health_table.peer_within(node, COMPARISON_AGE_MAX)).collect();
        let degraded = state.members.keys().filter(|node| self.health_table.is_peer_degraded(node));
        let may_withdraw = 2 * (degraded.count() + 1) < state.members.len();

        let previous = self.health_table.own().unwrap_or_default();
        let current =
            detector.assess(meters.sample(&self.host), &peers, may_withdraw, Instant::now());
        self.health_table.set_own(Some(current));
        log_transition(previous, current);

        // A comparison needs fresh measurements on both sides, even in an idle cluster.
        let is_urgent = needs_attention(&previous) || needs_attention(&current);
        meters.probe_disk(&self.host, is_urgent || peers.iter().flatten().any(needs_attention));

        let has_changed = self.assess_links(state);
        let has_jitter = self.links.lock().has_suspect_jitter();
        self.exchange_health(state, is_urgent || has_changed || has_jitter);
    }

    /// Samples the links. Returns true if this node's network faults have changed.
    fn assess_links(&self, state: &ClusterState) -> bool {
        let delivered_bytes = delivered_bytes(&self.host, state);
        let mut links = self.links.lock();
        let previous = links.connectivity();
        links.sample(&delivered_bytes, &self.health_table);
        links.assess(self.host.name());
        let current = links.connectivity();
        self.health_table.set_link_faults(links.faults());
        drop(links);
        self.publish_round_trip_allowance();

        if current != previous {
            log_connectivity(current);
        }
        current != previous
    }

    /// Returns the nodes that vote in a shard together with this node, and therefore have a similar
    /// load. If there are none, returns all other members.
    fn replica_peers<'a>(&self, state: &'a ClusterState) -> BTreeSet<&'a NodeName> {
        let shards = state.numbered().map(|(_, shard)| &shard.voters);
        let shared = shards.filter(|voters| voters.values().any(|node| node == self.host.name()));
        let mut peers: BTreeSet<_> = shared.flat_map(|voters| voters.values()).collect();
        if peers.len() <= 1 {
            peers = state.members.keys().collect();
        }

        peers.remove(self.host.name());
        peers
    }

    /// Returns the latest health report of a member, which may be this node. There is none for a
    /// node that is down or standalone.
    pub fn health_of(&self, node: &NodeName) -> Option<NodeHealth> {
        if node == self.host.name() {
            self.health_table.own()
        } else {
            self.health_table.peer(node)
        }
    }

    /// Returns why this node is degraded, if it is. Costs one atomic load on a healthy node.
    pub fn degradation(&self) -> Option<Degradation> {
        self.health_table.degradation()
    }

    /// Returns why this node turns its clients away, if it does.
    pub fn withdrawal(&self) -> Option<Degradation> {
        self.degradation().filter(|_| self.health_table.own().is_some_and(|own| own.is_withdrawn))
    }

    /// Returns this node's view of its link to each other member.
    pub fn links(&self) -> BTreeMap<NodeName, LinkHealth> {
        self.links.lock().links()
    }

    /// Returns the outcomes of this node's health requests to `peer`, if it monitors that node.
    pub fn probe_counts(&self, peer: &NodeName) -> Option<Arc<ProbeCounts>> {
        self.links.lock().meter(peer).map(|link| Arc::clone(&link.probes))
    }
}

fn needs_attention(health: &NodeHealth) -> bool {
    health.degradation.is_some() || health.sample.is_suspect()
}

fn log_transition(previous: NodeHealth, current: NodeHealth) {
    match (previous.degradation, current.degradation) {
        (None, Some(reason)) => tracing::warn!(
            reason = reason.name(),
            sync_latency = ?current.sample.sync_latency,
            apply_delay = ?current.sample.apply_delay,
            scheduling_delay = ?current.sample.scheduling_delay,
            "this node is degraded, because {reason}; transferring its leaderships"
        ),
        (Some(_), None) => tracing::info!("this node is no longer degraded relative to its peers"),
        _ => {}
    }

    match (previous.is_withdrawn, current.is_withdrawn) {
        (false, true) => tracing::warn!("this node is severely degraded; turning its clients away"),
        (true, false) => tracing::info!("this node serves clients again"),
        _ => {}
    }
}

fn log_connectivity(connectivity: Connectivity) {
    if connectivity == Connectivity::default() {
        tracing::info!("this node is well connected again");
    } else {
        tracing::warn!(
            unreachable_peers = connectivity.severed_links,
            slow_network = connectivity.is_slow,
            slow_or_flapping_link = connectivity.has_poor_link,
            "this node is badly connected; transferring its leaderships to better connected nodes"
        );
    }
}

/// Returns the transport's count of delivered bytes for each other member.
fn delivered_bytes<'a>(host: &Host, state: &'a ClusterState) -> BTreeMap<&'a NodeName, u64> {
    let peers = state.members.keys().filter(|node| *node != host.name());
    peers.map(|node| (node, host.settings.transport.delivered_bytes(node))).collect()
}

//! Detects gray failures, in which a node is alive but much slower than its peers or out of space.
//!
//! Each node measures itself (`meters`), exchanges the result with the other members (`exchange`),
//! and decides whether it is **degraded** (`detector`). A degraded node is not ready, and
//! `node/leader_placement` moves its leaderships away. `docs/internals/node-health.md` has the
//! design.
//!
//! The monitor task must keep running while the disk hangs, so it never takes a lock that is held
//! during disk I/O. The disk is probed from a separate task.

mod detector;
mod exchange;
mod meters;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use self::detector::Detector;
use self::meters::Meters;
use super::Node;
use crate::cluster::{Capability, ClusterState};
use crate::injected_bugs::{self, Bug};
use crate::raft::health::{Degradation, NodeHealth};
use crate::raft::types::{NodeName, next_heartbeat};

/// Interval between two samples. It is a multiple of the default heartbeat interval, so that both
/// timers share a wakeup.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);

/// A node compares itself only with reports that are younger than this.
const COMPARISON_AGE_MAX: Duration = Duration::from_millis(1_500);

impl Node {
    /// Returns the latest health report of a member, which may be this node. There is none for a
    /// node that is down or standalone, or below cluster version 4.
    pub(crate) fn health_of(&self, node: &NodeName) -> Option<NodeHealth> {
        if node == self.name() { self.health.own() } else { self.health.peer(node) }
    }

    /// Returns why this node is degraded, if it is. Costs one atomic load on a healthy node.
    pub(crate) fn degradation(&self) -> Option<Degradation> {
        self.health.degradation()
    }

    /// Monitors this node's health whenever it has peers that report theirs.
    pub(super) async fn monitor_health(self: Arc<Self>) {
        loop {
            let version = self.meta.version();
            if self.monitored_cluster().is_none() {
                self.meta.changed(version).await;
                continue;
            }

            let mut meters = Meters::start();
            let mut detector = Detector::default();
            while let Some(state) = self.monitored_cluster() {
                self.assess_health(&state, &mut meters, &mut detector);
                next_heartbeat(SAMPLE_INTERVAL).await;
            }
            self.health.set_own(None);
        }
    }

    fn monitored_cluster(&self) -> Option<Arc<ClusterState>> {
        let state = self.meta.state()?;
        let is_monitored = state.members.len() > 1
            && state.supports(Capability::NodeHealth)
            && !injected_bugs::is(Bug::UnmonitoredHealth);
        is_monitored.then_some(state)
    }

    fn assess_health(&self, state: &ClusterState, meters: &mut Meters, detector: &mut Detector) {
        let peers = self.replica_peers(state).into_iter();
        let peers: Vec<_> =
            peers.map(|node| self.health.peer_within(node, COMPARISON_AGE_MAX)).collect();
        let previous = self.health.own().unwrap_or_default();
        let current = detector.assess(meters.sample(self), &peers, Instant::now());
        self.health.set_own(Some(current));
        log_transition(previous, current);

        // A comparison needs fresh measurements on both sides, even in an idle cluster.
        let is_urgent = needs_attention(&previous) || needs_attention(&current);
        meters.probe_disk(self, is_urgent || peers.iter().flatten().any(needs_attention));
        self.exchange_health(state, current, is_urgent);
    }

    /// Returns the nodes that vote in a shard together with this node, and therefore have a similar
    /// load. If there are none, returns all other members.
    fn replica_peers<'a>(&self, state: &'a ClusterState) -> BTreeSet<&'a NodeName> {
        let shards = state.numbered().map(|(_, shard)| &shard.voters);
        let shared = shards.filter(|voters| voters.values().any(|node| node == self.name()));
        let mut peers: BTreeSet<_> = shared.flat_map(|voters| voters.values()).collect();
        if peers.len() <= 1 {
            peers = state.members.keys().collect();
        }

        peers.remove(self.name());
        peers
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
}

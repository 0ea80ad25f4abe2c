//! Exchanges health reports between nodes. A request carries the sender's report and the response
//! carries the receiver's, so a node still gets reports while its hung disk blocks inbound requests.
//! Both ends of a link send requests, because the responses also measure the link.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::ClusterState;
use kvstore_net::peers::transport::Lane;
use tokio::time::Instant;

use super::Node;
use super::history::LONG_DELAY;
use super::throughput::detect_overload;
use crate::raft::health::{HealthReport, REPORT_TTL};
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::types::{GroupId, NodeName, spawn};

impl Node {
    /// Sends this node's report to the members for which it is due, or to all if `is_urgent`.
    pub(super) fn exchange_health(self: &Arc<Self>, state: &ClusterState, is_urgent: bool) {
        let envelope = Envelope::of_caller(self.settings.cluster, GroupId::META);

        for peer in state.members.keys() {
            if !self.links.lock().meter(peer).is_some_and(|link| link.begin_request(is_urgent)) {
                continue;
            }

            let is_down = self.connectivity_of(peer).is_none();
            let request = Request::Ask(self.encode_report(peer)).encode(&envelope);
            let sent = Instant::now();
            let call = self.settings.transport.call(peer, Lane::Control, request, REPORT_TTL);
            let node = Arc::downgrade(self);
            let peer = peer.clone();
            spawn(async move {
                let start_delay = sent.elapsed();
                // Detecting overload takes frequent wakeups, which a dead peer should not cause.
                let (reply, is_overloaded) = if is_down {
                    (call.await, false)
                } else {
                    detect_overload(call, Duration::ZERO).await
                };
                let round_trip = sent.elapsed();
                let Some(node) = node.upgrade() else { return };

                if let Ok(reply) = reply
                    && let Some(Reply::Told(payload)) = Reply::decode(&reply)
                {
                    let peer_samples = node.record_report(&peer, &payload);
                    let was_busy = round_trip >= LONG_DELAY
                        && (is_overloaded || start_delay > round_trip / 3 || node.sends_snapshot());
                    if let Some(link) = node.links.lock().meter(&peer) {
                        link.record_response(round_trip, peer_samples);
                        link.jitter_meter.record(round_trip, was_busy);
                    }
                } else if let Some(link) = node.links.lock().meter(&peer) {
                    link.probes.failures.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    }

    /// Records the report of the peer `from`. Returns this node's report, or nothing if it has none.
    pub(in crate::node) fn respond_to_report(&self, from: &NodeName, payload: &[u8]) -> Bytes {
        self.record_report(from, payload);
        self.encode_report(from)
    }

    /// Stores a peer's report if it is valid. Returns the peer's sample count, if it has sent one.
    fn record_report(&self, from: &NodeName, payload: &[u8]) -> Option<u64> {
        let HealthReport { health, network } = HealthReport::decode(payload)?;
        let samples = network.as_ref().map(|network| network.samples);

        self.health.record_peer(from, health);
        self.links.lock().record_report(from, network);
        samples
    }

    fn encode_report(&self, recipient: &NodeName) -> Bytes {
        let Some(health) = self.health.own() else { return Bytes::new() };
        let network = self.compares_links().then(|| self.links.lock().report_for(recipient));
        HealthReport { health, network }.encode()
    }
}

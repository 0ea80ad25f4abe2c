//! Queries peers on behalf of operators, and collects the links of all members.
//!
//! Health reports carry only abnormal links, so the full table is collected on demand. The request
//! is the byte [`AskKind::Links`], and the response is a `NodeHealth` message with only its links.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::cluster::NodeName;
use kvstore_net::proto::admin::{NodeHealth, PeerLink};

use crate::node::health::HealthMonitor;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;
use crate::raft::health::{LinkFault, LinkHealth, LinkState};

const LINKS: PeerRpc<(), NodeHealth> =
    PeerRpc::new(AskKind::Links, Encoding::EMPTY, Encoding::PROTOBUF).on_control_lane();

/// How long a nearby peer has to report its links.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);

/// The fixed timeouts already allow for round trips up to this long.
const NEARBY: Duration = Duration::from_millis(30);

/// A request may first have to open a connection, with TCP, TLS and peer handshakes.
const ROUND_TRIPS_PER_REQUEST: u32 = 8;

/// Keeps a call that queries peers within a client's default timeout.
const ALLOWANCE_MAX: Duration = Duration::from_secs(2);

impl HealthMonitor {
    /// Makes the allowance of the most distant peer available to the routes.
    pub(super) fn publish_round_trip_allowance(&self) {
        let longest = self.links().values().map(allowance).max();
        self.health_table.set_round_trip_allowance(longest.unwrap_or_default());
    }

    pub(super) fn respond_with_links(&self) -> Bytes {
        let report = NodeHealth { links: self.describe_links(), ..Default::default() };
        LINKS.encode_response(&report)
    }

    /// Returns the time to add to the timeout of a request to `peer`, because of its distance.
    pub fn round_trip_allowance(&self, peer: &NodeName) -> Duration {
        self.links().get(peer).map_or(Duration::ZERO, allowance)
    }

    /// Returns true if the link to `peer` is down, although other nodes reach the peer.
    pub fn is_severed_from(&self, peer: &NodeName) -> bool {
        self.health_table.link_fault(peer) == Some(LinkFault::Severed)
    }

    /// Returns this node's links, ordered by peer.
    pub fn describe_links(&self) -> Vec<PeerLink> {
        let describe = |(peer, health): (NodeName, LinkHealth)| {
            let mut link = PeerLink::default();
            // The transport detects immediately that a peer has exited, and the link's meter only later.
            if self.host.settings.transport.reaches(&peer) {
                health.state.name().clone_into(&mut link.state);
                link.round_trip_seconds = health.round_trip.map(|time| time.as_secs_f64());
            } else {
                LinkState::Down.name().clone_into(&mut link.state);
            }
            link.peer = peer.0;
            link
        };
        self.links().into_iter().map(describe).collect()
    }

    /// Returns the links of each peer that responds.
    pub async fn collect_links(&self) -> BTreeMap<String, Vec<PeerLink>> {
        let mut peers = self.links();
        peers.retain(|_, link| link.state != LinkState::Down);
        let reports = peers.into_iter().map(|(peer, link)| async move {
            let limit = LINKS_TIMEOUT + allowance(&link);
            let report = LINKS.call(&self.host, &peer, &(), limit).await.ok()?;
            Some((peer.0, report.links))
        });
        join_all(reports).await.into_iter().flatten().collect()
    }
}

fn allowance(link: &LinkHealth) -> Duration {
    let excess = link.round_trip.unwrap_or_default().saturating_sub(NEARBY);
    (excess * ROUND_TRIPS_PER_REQUEST).min(ALLOWANCE_MAX)
}

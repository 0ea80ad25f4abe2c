//! Detects that a peer's process has exited, without waiting for a timeout.
//!
//! The kernel closes the sockets of a process that exits, and refuses new connections to its port.
//! When the last stream to or from a peer ends, the detector therefore probes the peer with TCP
//! connections, and reports a refusal in [`CrashHints`]. The next authenticated stream withdraws the
//! hint. Any open stream prevents a hint, so messages cost nothing here.
//!
//! Probes go to the socket address at which the peer last authenticated itself. They do not depend
//! on DNS, on the other addresses of a host name, on TLS, or on the reconnect backoff of a lane.
//!
//! Locking: `peers` is held while the hints change, so that a hint cannot overtake a new stream.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::NodeName;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::crash_hints::CrashHints;
use crate::refuses_connections;

/// The times after the end of the last stream at which probes start. An exiting process closes its
/// sockets one by one, so its listener may still accept or drop the first probes.
const PROBE_DELAYS_MS: [u64; 8] = [0, 3, 10, 30, 100, 200, 400, 1_000];

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the streams of all peers, and maintains the hints.
#[derive(Debug, Default)]
pub(super) struct CrashDetector {
    hints: CrashHints,
    peers: Mutex<BTreeMap<NodeName, PeerState>>,
}

#[derive(Debug, Default)]
struct PeerState {
    /// The number of open streams, in both directions.
    streams: usize,
    address: Option<SocketAddr>,
    probes: Option<AbortOnDropHandle<()>>,
}

/// Counts an authenticated stream as open until the guard is dropped.
pub(super) struct StreamGuard {
    detector: Arc<CrashDetector>,
    node: NodeName,
}

impl CrashDetector {
    pub(super) fn hints(&self) -> CrashHints {
        self.hints.clone()
    }

    /// Registers an authenticated stream. An outgoing stream passes the `address` of the peer's
    /// listener.
    pub(super) fn track_stream(
        self: &Arc<Self>,
        node: &NodeName,
        address: Option<SocketAddr>,
    ) -> StreamGuard {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node.clone()).or_default();
        peer.streams += 1;
        peer.address = address.or(peer.address);
        peer.probes = None;
        self.hints.withdraw(node);

        StreamGuard { detector: Arc::clone(self), node: node.clone() }
    }

    /// Forgets the disconnected peers that are not members.
    pub(super) fn retain(&self, is_member: impl Fn(&NodeName) -> bool) {
        self.peers.lock().retain(|node, peer| {
            let is_kept = peer.streams > 0 || is_member(node);
            if !is_kept {
                self.hints.withdraw(node);
            }
            is_kept
        });
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut peers = self.detector.peers.lock();
        let peer = peers.get_mut(&self.node).expect("a peer with a stream is never forgotten");
        peer.streams -= 1;

        if peer.streams == 0
            && let Some(address) = peer.address
            && let Ok(runtime) = Handle::try_current()
        {
            let probes = probe(Arc::downgrade(&self.detector), self.node.clone(), address);
            peer.probes = Some(AbortOnDropHandle::new(runtime.spawn(probes)));
        }
    }
}

/// Reports `node` if `address` refuses any probe.
async fn probe(detector: Weak<CrashDetector>, node: NodeName, address: SocketAddr) {
    let probes = PROBE_DELAYS_MS.map(|delay| is_refused(address, Duration::from_millis(delay)));
    if !FuturesUnordered::from_iter(probes).any(std::future::ready).await {
        return;
    }

    let Some(detector) = detector.upgrade() else { return };
    let peers = detector.peers.lock();
    if peers.get(&node).is_some_and(|peer| peer.streams == 0) {
        tracing::debug!(%node, %address, "the peer closed its connections and refuses new ones");
        detector.hints.report(&node);
    }
}

async fn is_refused(address: SocketAddr, delay: Duration) -> bool {
    sleep(delay).await;
    refuses_connections(address, PROBE_TIMEOUT).await
}

#[cfg(test)]
mod tests;

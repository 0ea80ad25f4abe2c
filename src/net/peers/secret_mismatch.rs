//! Tracks the peers with which the handshake fails because the cluster secrets differ.
//!
//! Only outgoing connections count, because any stranger can open an incoming one.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::local::LocalPeer;

/// How long a failure is reported. A node needs up to 10 s to try all addresses of a peer again.
const FAILURE_TTL: Duration = Duration::from_secs(15);

/// The time of the last failed handshake with each peer, by its id or else its address.
#[derive(Debug, Default)]
pub(super) struct SecretMismatches(Mutex<BTreeMap<String, Instant>>);

impl SecretMismatches {
    pub(super) fn record(&self, peer: String) {
        let mut failures = self.0.lock();
        failures.retain(|_, at| at.elapsed() < FAILURE_TTL);
        failures.insert(peer, Instant::now());
    }

    pub(super) fn clear(&self, peer: &str) {
        self.0.lock().remove(peer);
    }

    fn recent(&self, now: Instant) -> Vec<String> {
        let failures = self.0.lock();
        let recent = failures.iter().filter(|(_, at)| now < **at + FAILURE_TTL);
        recent.map(|(peer, _)| peer.clone()).collect()
    }
}

/// Returns the peers whose cluster secret has recently differed from this node's.
pub fn peers_with_other_secrets(local: &LocalPeer) -> Vec<String> {
    local.secret_mismatches.recent(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_ends_with_a_successful_handshake_or_expires() {
        let mismatches = SecretMismatches::default();
        mismatches.record("n2".into());
        mismatches.record("n3".into());
        mismatches.clear("n2");

        assert_eq!(mismatches.recent(Instant::now()), ["n3"]);
        assert!(mismatches.recent(Instant::now() + FAILURE_TTL).is_empty());
    }
}

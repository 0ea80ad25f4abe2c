//! Flap damping for crash hints: decides which hints make this node suspect a peer.
//!
//! A process dies only once, so a hint was false if the peer returns without having restarted. After
//! a hint ends, the peer's hints are therefore ignored until it proves a restart, or has had no hint
//! for [`DAMPING_PERIOD`]. Unlike a fixed rate limit, this does not slow down repeated real crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::injected_bugs::{self, Bug};
use crate::raft::types::NodeName;

/// A shorter hint starts neither a poll nor damping. The delay also lets the other voters get their
/// hints and append the leader's last entries, so that all polls have the same result.
pub(super) const HINT_DURATION_MIN: Duration = Duration::from_millis(50);

pub(super) const DAMPING_PERIOD: Duration = Duration::from_mins(10);

/// The current and recent crash hints.
#[derive(Default)]
pub(super) struct Suspicions {
    /// When each current hint began.
    current: BTreeMap<NodeName, Instant>,
    /// The last hint of each peer whose hints are ignored.
    damped: BTreeMap<NodeName, PastHint>,
}

struct PastHint {
    began: Instant,
    ended: Instant,
    /// True once the peer's uptime has shown that the hint was false.
    is_refuted: bool,
}

impl Suspicions {
    /// Records the set of `hinted` peers, and returns the new suspects.
    pub(super) fn update(&mut self, hinted: &BTreeSet<NodeName>, now: Instant) -> Vec<NodeName> {
        self.damped.retain(|_, hint| now - hint.ended < DAMPING_PERIOD);
        for (peer, began) in self.current.extract_if(.., |peer, _| !hinted.contains(peer)) {
            if now - began >= HINT_DURATION_MIN && !injected_bugs::is(Bug::RepeatedFalseHint) {
                self.damped.insert(peer, PastHint { began, ended: now, is_refuted: false });
            }
        }

        let mut new: Vec<_> =
            hinted.iter().filter(|peer| !self.current.contains_key(peer)).cloned().collect();
        self.current.extend(new.iter().map(|peer| (peer.clone(), now)));

        new.retain(|peer| !self.damped.contains_key(peer));
        new
    }

    /// Returns since when `peer` is suspected, if it is.
    pub(super) fn since(&self, peer: &NodeName) -> Option<Instant> {
        self.current.get(peer).copied().filter(|_| !self.damped.contains_key(peer))
    }

    /// Returns the peers that have returned after a hint, and may or may not have restarted.
    pub(super) fn awaiting_uptime(&self) -> impl Iterator<Item = &NodeName> {
        let unknown = self.damped.iter().filter(|(_, hint)| !hint.is_refuted);
        unknown.map(|(peer, _)| peer).filter(|peer| !self.current.contains_key(peer))
    }

    /// Ends the damping of `peer` if it has restarted since its last hint began.
    pub(super) fn record_uptime(&mut self, peer: &NodeName, uptime: Duration) {
        let Some(hint) = self.damped.get_mut(peer) else { return };
        if uptime < hint.began.elapsed() {
            self.damped.remove(peer);
        } else {
            hint.is_refuted = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn peer() -> NodeName {
        NodeName("n2".to_owned())
    }

    /// Reports a hint that lasts for `duration`. Returns true if the peer was suspected.
    async fn hint(suspicions: &mut Suspicions, duration: Duration) -> bool {
        let is_suspected = suspicions.update(&[peer()].into(), Instant::now()) == [peer()];
        assert_eq!(suspicions.since(&peer()).is_some(), is_suspected);

        advance(duration).await;
        suspicions.update(&BTreeSet::new(), Instant::now());
        assert_eq!(suspicions.since(&peer()), None);
        is_suspected
    }

    #[tokio::test(start_paused = true)]
    async fn flapping_peer_is_suspected_again_only_after_a_quiet_period() {
        let mut suspicions = Suspicions::default();
        assert!(hint(&mut suspicions, SECOND).await);

        for _ in 0..4 {
            advance(DAMPING_PERIOD / 2).await;
            assert_eq!(suspicions.awaiting_uptime().count(), 1);
            suspicions.record_uptime(&peer(), Duration::MAX);
            assert_eq!(suspicions.awaiting_uptime().count(), 0);
            assert!(!hint(&mut suspicions, SECOND).await);
        }

        advance(DAMPING_PERIOD).await;
        assert!(hint(&mut suspicions, SECOND).await);
    }

    #[tokio::test(start_paused = true)]
    async fn brief_hints_and_real_crashes_cause_no_damping() {
        let mut suspicions = Suspicions::default();
        hint(&mut suspicions, HINT_DURATION_MIN / 2).await;

        for _ in 0..3 {
            assert!(hint(&mut suspicions, SECOND).await);
            suspicions.record_uptime(&peer(), SECOND / 2);
        }
    }
}

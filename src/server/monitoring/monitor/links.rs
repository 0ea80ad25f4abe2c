//! Exports the state of this node's links as a metric, and as the input of the `bad_link` alarm.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::int_gauges;
use kvstore_db::raft::health::{LinkHealth, LinkState};
use parking_lot::Mutex;

use crate::monitoring::Components;

/// A bad link still counts as bad during an outage of this length. Otherwise each outage of a
/// flapping link would restart the alarm's timer.
const OUTAGE_MAX: Duration = Duration::from_secs(8);

pub(super) fn expose(components: Arc<Components>, metrics: &Metrics) {
    let help = "1 for the current state of the link to a peer, otherwise 0, by state: up, slow, flapping or down";
    let gauges = int_gauges(metrics, "kvstore_peer_link_state", help, &["peer", "state"]);
    let exported = Mutex::new(BTreeMap::<NodeName, LinkHealth>::new());

    metrics.on_scrape(Box::new(move || {
        let Some(node) = components.node() else { return };
        let mut exported = exported.lock();
        let links = node.links();

        for state in LinkState::ALL {
            for removed in exported.keys().filter(|peer| !links.contains_key(*peer)) {
                let result = gauges.remove_label_values(&[removed.0.as_str(), state.name()]);
                debug_assert!(result.is_ok(), "the last scrape exported the series");
            }
            for (peer, link) in &links {
                let gauge = gauges.with_label_values(&[peer.0.as_str(), state.name()]);
                gauge.set((link.state == state).into());
            }
        }
        *exported = links;
    }));
}

/// Finds the input of the `bad_link` alarm. Holds when each link was last known to be bad.
#[derive(Default)]
pub(super) struct BadLinks(BTreeMap<NodeName, Instant>);

impl BadLinks {
    /// Describes the bad links. The link to a peer that no node reaches is not at fault.
    pub(super) fn sample(
        &mut self,
        links: &BTreeMap<NodeName, LinkHealth>,
        is_severed: impl Fn(&NodeName) -> bool,
        now: Instant,
    ) -> Vec<String> {
        let known_bad = links.iter().filter_map(|(peer, link)| {
            let at = match link.state {
                LinkState::Up => return None,
                LinkState::Down if !is_severed(peer) => *self.0.get(peer)?,
                LinkState::Slow | LinkState::Flapping | LinkState::Down => now,
            };
            (now.duration_since(at) < OUTAGE_MAX).then(|| (peer.clone(), at))
        });
        self.0 = known_bad.collect();

        self.0.keys().map(|peer| format!("{peer} ({})", links[peer].state.name())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_link_stays_bad_during_an_outage_but_a_dead_peer_has_no_bad_link() {
        let mut bad = BadLinks::default();
        let start = Instant::now();

        for (second, state, is_severed, expected) in [
            (0, LinkState::Down, false, ""),
            (2, LinkState::Down, true, "n2 (down)"),
            (4, LinkState::Up, false, ""),
            (6, LinkState::Flapping, false, "n2 (flapping)"),
            (10, LinkState::Down, false, "n2 (down)"),
            (14, LinkState::Down, false, ""),
        ] {
            let links = [("n2".into(), LinkHealth { state, round_trip: None })].into();
            let now = start + Duration::from_secs(second);
            assert_eq!(bad.sample(&links, |_| is_severed, now).concat(), expected, "at {second} s");
        }
    }
}

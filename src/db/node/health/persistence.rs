//! Distinguishes a slow node from one whose turn it is to be slow.
//!
//! With equally jittery disks or a shared CPU, every node is sometimes an outlier for a few seconds.
//! Moving its leaderships would not help, because the successor is as likely to be slow next.

use std::time::Duration;

use tokio::time::Instant;

use super::history::DelayHistory;
use crate::raft::health::{HealthSample, NodeHealth, SLOWDOWN_FACTOR};

/// A node that is an outlier in this many samples has a lasting fault.
const LASTING_SAMPLES: u32 = 15;

/// Limits the weight of one sample, so that a peer's past hang cannot excuse a hang of this node.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The recent delays of this node and its peers.
#[derive(Default)]
pub(super) struct Persistence {
    /// One bit for each recent sample, set if this node was an outlier. The lowest is the latest.
    outliers: u128,
    own: DelayHistory,
    /// Peers are only counted, so it is harmless that a new member can shift their positions.
    peers: Vec<DelayHistory>,
}

impl Persistence {
    /// Adds the reports of one sample.
    pub(super) fn record(
        &mut self,
        is_outlier: bool,
        own: &HealthSample,
        peers: &[Option<NodeHealth>],
        now: Instant,
    ) {
        self.outliers = (self.outliers << 1) | u128::from(is_outlier);
        self.own.record(longest_delay(own).min(DELAY_MAX), now);

        self.peers.resize_with(peers.len(), DelayHistory::default);
        for (history, peer) in self.peers.iter_mut().zip(peers) {
            history.record(longest_delay(&peer.unwrap_or_default().sample).min(DELAY_MAX), now);
        }
    }

    /// Returns true if the peers are likely to stay faster than this outlier, whose delays are `own`.
    pub(super) fn confirms(&self, own: &HealthSample, now: Instant) -> bool {
        let is_continuous = self.outliers.trailing_ones() >= LASTING_SAMPLES;

        let limit = self.own.recent_mean(now) / SLOWDOWN_FACTOR;
        let faster = self.peers.iter().filter(|peer| peer.pessimistic_mean(now) <= limit).count();
        let is_recurring =
            self.outliers.count_ones() >= LASTING_SAMPLES && 2 * faster > self.peers.len() + 1;

        // A severe fault may be a hang, so it is given time only if most peers have had a similar one.
        let similar = self.peers.iter().filter(|peer| peer.longest(now) > longest_delay(own) / 2);
        let is_exceptional = own.is_stalled() && 2 * similar.count() <= self.peers.len();

        is_continuous || is_recurring || is_exceptional
    }
}

fn longest_delay(sample: &HealthSample) -> Duration {
    sample.sync_latency.max(sample.scheduling_delay).max(sample.apply_delay)
}

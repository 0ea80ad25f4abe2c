//! The wall time by which a node dates the key history. One wrong clock does not affect it, because it
//! follows the median of all nodes' clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_core::command::{Command, KeyHistoryCommand};
use kvstore_storage::util::time::Timestamp;

use super::Host;

/// A smaller deviation from the median is ignored, because link delays distort the measurement.
const DEVIATION_MIN_MS: i64 = 500;

/// Estimates the cluster's wall clock time.
pub struct ClusterClock {
    host: Arc<Host>,
    /// How far the median of all nodes' wall clocks is ahead of this node's.
    clock_correction_ms: AtomicI64,
}

impl ClusterClock {
    pub(super) fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host), clock_correction_ms: AtomicI64::new(0) })
    }

    /// Returns the wall time, corrected by the last [`Self::measure_cluster_time`].
    pub fn cluster_time(&self) -> Timestamp {
        let correction_ms = self.clock_correction_ms.load(Ordering::Relaxed);
        Timestamp::from_millis(
            self.host.settings.clock.now().as_millis().saturating_add_signed(correction_ms),
        )
    }

    /// Returns the command that reports the time to a shard's history clock, if the shards use theirs.
    pub fn history_time_report(&self) -> Option<Command> {
        let state = self.host.meta.state().filter(|state| state.key_history().uses_clock())?;
        let now = state.key_history().times.time_of(self.cluster_time());
        Some(KeyHistoryCommand::AdvanceClock(now).into())
    }

    /// Compares this node's wall clock with those of its peers.
    pub(crate) fn measure_cluster_time(&self) {
        let correction_ms = correction_ms(self.host.settings.transport.clock_offsets_ms());
        self.clock_correction_ms.store(correction_ms, Ordering::Relaxed);
    }
}

/// Of two medians, takes the earlier, because a history clock ignores a slow clock but follows a fast one.
fn correction_ms(mut offsets_ms: Vec<i64>) -> i64 {
    offsets_ms.push(0);
    offsets_ms.sort_unstable();

    let median_ms = offsets_ms[(offsets_ms.len() - 1) / 2];
    if median_ms.saturating_abs() < DEVIATION_MIN_MS { 0 } else { median_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_disagrees_with_the_majority_corrects_its_time() {
        assert_eq!(correction_ms(vec![]), 0);
        assert_eq!(correction_ms(vec![3, 60_000]), 0);
        assert_eq!(correction_ms(vec![-3, -60_000]), 0);
        assert_eq!(correction_ms(vec![60_003, 60_000]), 60_000);
        assert_eq!(correction_ms(vec![-60_003, -60_000]), -60_000);
        assert_eq!(correction_ms(vec![60_000]), 0);
        assert_eq!(correction_ms(vec![-60_000]), -60_000);
    }
}

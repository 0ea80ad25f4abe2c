//! Metrics of the consistency checks that compare the replicas of a group.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, Opts};

/// The values of the label `result`. Each series is created at startup, because PromQL's `increase`
/// would otherwise miss the series' first event.
const RESULTS: [&str; 6] =
    ["consistent", "inconclusive", "corrupt", "diverged", "no_majority", "index_mismatch"];

/// A node's counters for consistency checks.
pub struct CheckMetrics {
    results: IntCounterVec,
    /// Replicas on this node that a check has marked for replacement.
    pub replacements: IntCounter,
    /// Bytes that this node has hashed or scrubbed.
    pub read_bytes: IntCounter,
}

impl Default for CheckMetrics {
    fn default() -> Self {
        let valid = "the name is valid";
        let help = "Per-group consistency checks coordinated by this node, by result";
        let results = Opts::new("kvstore_checks_total", help);
        let results = IntCounterVec::new(results, &["result"]).expect(valid);
        for result in RESULTS {
            results.with_label_values(&[result]).reset();
        }
        let help = "Replicas on this node that a consistency check has marked for replacement";
        let replacements = IntCounter::new("kvstore_check_replacements_total", help).expect(valid);
        let help = "Bytes that this node has read for consistency checks";
        let read_bytes = IntCounter::new("kvstore_check_read_bytes_total", help).expect(valid);
        Self { results, replacements, read_bytes }
    }
}

impl CheckMetrics {
    /// Counts a finished check of one group.
    pub fn count(&self, result: &str) {
        self.results.with_label_values(&[result]).inc();
    }

    pub(super) fn collectors(&self) -> [Box<dyn Collector>; 3] {
        [
            Box::new(self.results.clone()),
            Box::new(self.replacements.clone()),
            Box::new(self.read_bytes.clone()),
        ]
    }
}

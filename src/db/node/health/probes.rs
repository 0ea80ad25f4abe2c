//! Counts the outcomes of the health requests to one peer, for metrics.

use std::fmt;
use std::sync::atomic::AtomicU64;

use kvstore_core::telemetry::Timings;

/// The outcomes of all health requests to one peer.
#[derive(Default)]
pub struct ProbeCounts {
    /// The round-trip time of each successful request.
    pub round_trips: Timings,
    /// Requests that could not be sent, or that timed out.
    pub failures: AtomicU64,
}

impl fmt::Debug for ProbeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeCounts").field("failures", &self.failures).finish_non_exhaustive()
    }
}

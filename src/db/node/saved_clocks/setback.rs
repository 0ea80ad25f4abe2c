//! Detects that the wall clock has fallen behind, so that a later correction does not count as
//! downtime. No I/O.
//!
//! The tracker keeps the **expected time**: the latest time that the node had evidence for when it
//! started, extrapolated with the monotonic clock. The **setback** is how far the wall clock is behind
//! that time. Setting the clock ahead does not raise the expected time of a running node, so undoing
//! such a change is not a setback.

use std::time::Duration;

use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Smaller differences are treated as ordinary clock skew.
pub(super) const SKEW_MAX: Duration = Duration::from_secs(2);

/// How far the wall clock is behind the expected time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Setback {
    pub(super) millis: u64,
    /// True if the clock fell behind while the node was down. The real setback then also includes
    /// that downtime, which is unknown.
    pub(super) is_lower_bound: bool,
}

impl Setback {
    pub(super) const fn duration(self) -> Duration {
        Duration::from_millis(self.millis)
    }
}

/// Compares the wall clock with the expected time. `at` is always a monotonic clock reading.
pub(super) struct SetbackTracker {
    expected: Timestamp,
    /// When the expected time was `expected`.
    at: Duration,
    is_lower_bound: bool,
}

impl SetbackTracker {
    /// Starts with the wall clock at `wall`, on a node that has already seen the time `reached`.
    pub(super) fn new(wall: Timestamp, at: Duration, reached: Timestamp) -> Self {
        Self { expected: wall.max(reached), at, is_lower_bound: reached > wall }
    }

    fn expected(&self, at: Duration) -> Timestamp {
        self.expected.saturating_add(at.saturating_sub(self.at))
    }

    /// Records evidence that the real time has `reached` a certain value.
    pub(super) fn observe(&mut self, at: Duration, reached: Timestamp) {
        if reached.saturating_since(self.expected(at)) > SKEW_MAX {
            *self = Self { expected: reached, at, is_lower_bound: true };
        }
    }

    /// Returns the setback of a wall clock that shows `wall`.
    pub(super) fn measure(&self, at: Duration, wall: Timestamp) -> Setback {
        let millis = self.expected(at).as_millis().saturating_sub(wall.as_millis());
        let is_lower_bound = self.is_lower_bound && Duration::from_millis(millis) > SKEW_MAX;
        Setback { millis, is_lower_bound }
    }
}

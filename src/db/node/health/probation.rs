//! Hysteresis with exponential backoff: a fault keeps counting for a stable period after it was last
//! observed, so that a node with an intermittent fault does not keep attracting leaders.

use std::time::Duration;

use tokio::time::Instant;

/// The bounds of the stable period, which doubles whenever it has proved too short.
const STABLE_PERIOD_MIN: Duration = Duration::from_secs(15);
const STABLE_PERIOD_MAX: Duration = Duration::from_mins(4);

/// A fault is a relapse if the previous fault was observed less than this long ago.
const RELAPSE_WINDOW: Duration = Duration::from_mins(10);

/// The history of one kind of fault.
#[derive(Debug, Default)]
pub(super) struct Probation {
    last_fault: Option<Instant>,
    stable_period: Duration,
}

impl Probation {
    pub(super) fn record_fault(&mut self, now: Instant) {
        if !self.is_relapse(now) {
            self.stable_period = STABLE_PERIOD_MIN;
        } else if !self.is_active(now) {
            self.stable_period = (self.stable_period * 2).min(STABLE_PERIOD_MAX);
        }
        self.last_fault = Some(now);
    }

    /// Returns true until the stable period after the last fault has passed.
    pub(super) fn is_active(&self, now: Instant) -> bool {
        self.last_fault.is_some_and(|at| now.duration_since(at) < self.stable_period)
    }

    /// Returns true if a fault at `now` would be a relapse.
    pub(super) fn is_relapse(&self, now: Instant) -> bool {
        self.last_fault.is_some_and(|at| now.duration_since(at) < RELAPSE_WINDOW)
    }
}

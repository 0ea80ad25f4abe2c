//! Measures a link's **jitter**: the mean time by which round trips exceed the shortest one.
//!
//! TCP turns packet loss into delays of some requests, and leaves the shortest round trip unchanged.
//! As in `detector`, a node judges itself by a low estimate and reports a high one, so that equally
//! bad links do not look like outliers by chance.

use std::time::Duration;

use tokio::time::Instant;

use super::history::DelayHistory;
use crate::injected_bugs::{self, Bug};

/// Less jitter is always acceptable. It equals eight retransmission timeouts in a minute of samples.
pub(super) const JITTER_FLOOR: Duration = Duration::from_millis(8);

/// A link with this much jitter is compared with the others. It takes at least two late responses.
pub(super) const JITTER_SUSPECT: Duration = Duration::from_micros(1_500);

/// Limits the weight of one response, because TCP's exponential backoff has a heavy tail.
const DELAY_MAX: Duration = Duration::from_millis(250);

/// The shortest round trip expires, because the route may have become longer.
const BASELINE_TTL: Duration = Duration::from_mins(1);

/// A link counts as late for this many samples after a late response.
const LATE_SAMPLES: u32 = 4;

/// This many episodes of late responses in [`BURST_SAMPLES`] (12 s) count as reaching the floor.
/// Heavy loss would otherwise need half a minute to raise the mean of a whole minute.
const BURST_EPISODES: usize = 4;
const BURST_SAMPLES: u32 = 40;

/// The estimates for one link at one sample.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Jitter {
    /// Counts only recurring delays that this node's own work does not explain.
    pub(super) low: Duration,
    /// Counts all delays.
    pub(super) high: Duration,
    /// True if a response has just been late. The estimates also cover faults that have ended.
    pub(super) is_late: bool,
    /// True if many of the most recent responses were late.
    pub(super) is_often_late: bool,
}

#[derive(Debug, Default)]
pub(super) struct JitterMeter {
    /// The shortest round trip, and when it was measured.
    baseline: Option<(Duration, Instant)>,
    all: DelayHistory,
    unexplained: DelayHistory,
}

impl JitterMeter {
    /// Adds a round trip. `was_busy` is true if this node's own work may have delayed it.
    pub(super) fn record(&mut self, round_trip: Duration, was_busy: bool) {
        if injected_bugs::is(Bug::IgnoredJitter) {
            return;
        }

        let now = Instant::now();
        self.baseline
            .take_if(|(shortest, at)| round_trip <= *shortest || at.elapsed() >= BASELINE_TTL);
        let (shortest, _) = *self.baseline.get_or_insert((round_trip, now));

        let delay = round_trip.saturating_sub(shortest).min(DELAY_MAX);
        self.all.record(delay, now);
        if !was_busy || injected_bugs::is(Bug::SelfInflictedJitter) {
            self.unexplained.record(delay, now);
        }
    }

    pub(super) fn estimate(&self) -> Jitter {
        let now = Instant::now();
        Jitter {
            low: self.unexplained.trimmed_mean(now),
            high: self.all.pessimistic_mean(now),
            is_late: self.unexplained.has_delay_within(LATE_SAMPLES, now),
            is_often_late: self.unexplained.episodes_within(BURST_SAMPLES, now) >= BURST_EPISODES,
        }
    }
}

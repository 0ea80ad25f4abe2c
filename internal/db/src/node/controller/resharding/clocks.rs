//! Preserves TTLs and lease deadlines between shards, each of which has its own clock.
//!
//! Every shard fixes an **origin** on its clock, the sources before the targets. A row carries the time
//! from its source's origin to its expiry, and the target adds that to its own origin. Before the
//! targets open, they advance their clocks by the largest time that has **elapsed** on any source,
//! so no expired key reappears.
//!
//! Two effects would make that expire the keys of the other sources early:
//!
//! * The sources' origins are not sampled at the same instant. The coordinator therefore waits as
//!   long as the sampling took before it advances the targets' clocks.
//! * Clocks drift apart (`raft/clock.rs`), by seconds in a copy of an hour. A slower source therefore
//!   keeps moving its origin back to match the [`FastestClock`], so a row suffers only the drift since
//!   it was last copied.

use std::time::Duration;

use tokio::time::Instant;

use crate::raft::clock::SLEW_DIVISOR;
use crate::util::time::Timestamp;

/// Returns the milliseconds from `start` to `end`; 0 if `end` is not later.
pub(super) const fn millis_between(start: Timestamp, end: Timestamp) -> u64 {
    end.as_millis().saturating_sub(start.as_millis())
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The largest elapsed time that any shard has reported, extrapolated with the monotonic clock.
#[derive(Default)]
pub(super) struct FastestClock(Option<(u64, Instant)>);

impl FastestClock {
    pub(super) fn observe(&mut self, elapsed_ms: u64) {
        if elapsed_ms > self.elapsed_ms() {
            self.0 = Some((elapsed_ms, Instant::now()));
        }
    }

    pub(super) fn elapsed_ms(&self) -> u64 {
        self.0.map_or(0, |(elapsed_ms, at)| elapsed_ms.saturating_add(millis(at.elapsed())))
    }
}

/// The origin of one source.
pub(super) struct SourceOrigin {
    sampled: Timestamp,
    adjusted: Timestamp,
    /// When the origin last moved or needed no move.
    matched_at: Instant,
}

impl SourceOrigin {
    pub(super) fn new(sampled: Timestamp) -> Self {
        Self { sampled, adjusted: sampled, matched_at: Instant::now() }
    }

    /// The time from which the lifetimes of rows are measured now. It never increases.
    pub(super) const fn adjusted(&self) -> Timestamp {
        self.adjusted
    }

    /// Moves the origin back so that `fastest_ms` have elapsed at `now`, and returns the time since
    /// the sampled origin. Reporting the adjusted time instead would let errors accumulate.
    ///
    /// Only a leader's `now` is exact. A lagging follower would mistake its lag for drift, so it
    /// moves the origin no faster than clocks can drift apart.
    pub(super) fn follow(&mut self, fastest_ms: u64, now: Timestamp, is_exact: bool) -> u64 {
        let behind_ms = fastest_ms.saturating_sub(millis_between(self.adjusted, now));
        let drift_max_ms = millis(2 * self.matched_at.elapsed() / SLEW_DIVISOR);
        let shift_ms = if is_exact { behind_ms } else { behind_ms.min(drift_max_ms) };

        if shift_ms > 0 || behind_ms == 0 {
            self.matched_at = Instant::now();
        }
        self.adjusted = Timestamp::from_millis(self.adjusted.as_millis().saturating_sub(shift_ms));
        millis_between(self.sampled, now)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const NOON: u64 = 1_000_000_000;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(NOON + millis)
    }

    #[tokio::test(start_paused = true)]
    async fn short_ttl_of_a_slow_source_survives_an_hour_of_drift() {
        for is_exact in [true, false] {
            let mut fastest = FastestClock::default();
            let mut origin = SourceOrigin::new(at(0));
            for millis in (250..=3_600_000).step_by(250) {
                advance(Duration::from_millis(250)).await;
                fastest.observe(origin.follow(fastest.elapsed_ms(), at(millis), is_exact));
                fastest.observe(millis + millis / u64::from(SLEW_DIVISOR));
            }

            assert_eq!(fastest.elapsed_ms(), 3_603_600);
            let lives_ms = millis_between(origin.adjusted(), at(3_601_000));
            assert!((998..=1_000).contains(&(lives_ms - fastest.elapsed_ms())), "{lives_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lag_of_a_follower_does_not_count_as_drift() {
        let mut origin = SourceOrigin::new(at(0));
        advance(Duration::from_secs(10)).await;

        assert_eq!(origin.follow(10_000, at(2_000), false), 2_000);
        assert_eq!(millis_between(origin.adjusted(), at(0)), 20);
    }
}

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
//! * Clocks drift apart (`raft/clock.rs`), by seconds in a copy of an hour, and lose time in elections.
//!   Before each chunk, a slower source therefore moves its origin back to match the
//!   [`FastestClock`], so a row suffers only the drift since it was last copied. An outdated reading of
//!   a new leader's clock moves the origin too far, so the coordinator also waits for that excess.
//!
//! A resumed copy keeps all origins. Its coordinator recovers the fastest clock from the sources and the
//! targets, to within the time that reading them took. The copiers assume the upper end of that range
//! and the coordinator the lower end, so the error lengthens the wait and never shortens a TTL.

use std::time::Duration;

use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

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
    pub(super) fn starting_at(elapsed_ms: u64) -> Self {
        Self(Some((elapsed_ms, Instant::now())))
    }

    pub(super) fn observe(&mut self, elapsed_ms: u64) {
        if elapsed_ms > self.elapsed_ms() {
            self.0 = Some((elapsed_ms, Instant::now()));
        }
    }

    pub(super) fn elapsed_ms(&self) -> u64 {
        self.0.map_or(0, |(elapsed_ms, at)| elapsed_ms.saturating_add(millis(at.elapsed())))
    }
}

/// The origin of one source, in milliseconds on its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceOrigin {
    sampled: u64,
    adjusted: u64,
    /// Moved back only by time that the clock has certainly lost, unlike `adjusted`.
    certain: u64,
}

impl SourceOrigin {
    pub(super) const fn new(sampled: Timestamp) -> Self {
        let sampled = sampled.as_millis();
        Self { sampled, adjusted: sampled, certain: sampled }
    }

    /// Returns the origin for a later attempt. Every shard may have lost time by then, so the sampled
    /// origins would underestimate the fastest clock, and writes would pause for the difference.
    pub(super) const fn resumed(self) -> Self {
        Self { sampled: self.certain, ..self }
    }

    pub(super) const fn sampled_ms(&self) -> u64 {
        self.sampled
    }

    /// The time from which the lifetimes of rows are measured now. It never increases.
    pub(super) const fn adjusted(&self) -> Timestamp {
        Timestamp::from_millis(self.adjusted)
    }

    /// Returns the time since the sampled origin. Reporting the time since the adjusted origin would
    /// let errors accumulate.
    pub(super) const fn elapsed_ms(&self, now: Timestamp) -> u64 {
        now.as_millis().saturating_sub(self.sampled)
    }

    /// Returns by how much less than `fastest_ms` have elapsed at `now`.
    pub(super) const fn behind_ms(&self, fastest_ms: u64, now: Timestamp) -> u64 {
        self.adjusted.saturating_add(fastest_ms).saturating_sub(now.as_millis())
    }

    /// Moves the origin back so that `fastest_ms` have elapsed at `now`, which must be the leader's
    /// time. A follower would mistake its lag for drift.
    pub(super) const fn follow(&mut self, fastest_ms: u64, now: Timestamp) {
        self.adjusted = self.adjusted.saturating_sub(self.behind_ms(fastest_ms, now));
    }

    /// Records that at least `elapsed_ms` had elapsed before the leader's clock showed `now`.
    pub(super) fn confirm(&mut self, elapsed_ms: u64, now: Timestamp) {
        self.certain = self.certain.min(now.as_millis().saturating_sub(elapsed_ms));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::raft::clock::SLEW_DIVISOR;

    const NOON: u64 = 1_000_000_000;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(NOON + millis)
    }

    #[tokio::test(start_paused = true)]
    async fn short_ttl_of_a_slow_source_survives_an_hour_of_drift() {
        let mut fastest = FastestClock::default();
        let mut origin = SourceOrigin::new(at(0));
        for millis in (1_000..=3_600_000).step_by(1_000) {
            advance(Duration::from_secs(1)).await;
            fastest.observe(millis + millis / u64::from(SLEW_DIVISOR));
            origin.follow(fastest.elapsed_ms(), at(millis));
            fastest.observe(origin.elapsed_ms(at(millis)));
        }

        assert_eq!(fastest.elapsed_ms(), 3_603_600);
        assert_eq!(millis_between(origin.adjusted(), at(3_601_000)), 3_603_600 + 1_000);
    }
}

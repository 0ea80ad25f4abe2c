//! Limits the fraction of time for which snapshots and backups may pause a shard's writes. This
//! module does no I/O.
//!
//! Two token buckets enforce a soft **target** and a hard **limit**, using the generic cell rate
//! algorithm. Each pause takes tokens from both buckets. A bucket's missing tokens are its
//! **debt**, which is stored as the time at which the bucket will be full again.
//!
//! | bucket | share of time | burst | debt |
//! |---|---|---|---|
//! | target | a tenth | 20 ms | is repaid within [`COOLDOWN_MAX`], so that one timeout does not block snapshots for seconds |
//! | limit | a fifth | 500 ms | is never forgiven, so that repeated timeouts cannot stall writes |

use std::time::Duration;

use tokio::time::Instant;

/// Maximum time that a request to pause writes is delayed to meet the soft target rate (`TARGET`).
pub(super) const COOLDOWN_MAX: Duration = Duration::from_millis(500);

const TARGET: Rate = Rate { divisor: 10, burst: Duration::from_millis(20) };
const LIMIT: Rate = Rate { divisor: 5, burst: Duration::from_millis(500) };

struct Rate {
    /// On average, writes may be paused for 1/`divisor` of the time, for example 10% for a divisor
    /// of 10.
    divisor: u32,
    /// The token bucket's capacity: how long writes may be paused in one burst.
    burst: Duration,
}

impl Rate {
    fn charge(&self, repaid: Option<Instant>, since: Instant, now: Instant) -> Instant {
        repaid.map_or(since, |repaid| repaid.max(since)) + (now - since) * self.divisor
    }

    fn wait(&self, repaid: Option<Instant>, now: Instant) -> Duration {
        let debt = repaid.map_or(Duration::ZERO, |repaid| repaid.saturating_duration_since(now));
        debt.saturating_sub(self.burst * self.divisor)
    }
}

/// A rate limiter for write pauses, which tracks how long a shard's writes were recently paused.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PauseBudget {
    target_repaid: Option<Instant>,
    limit_repaid: Option<Instant>,
}

impl PauseBudget {
    /// Records a pause from `since` until `now`.
    pub(crate) fn charge(&mut self, since: Instant, now: Instant) {
        let latest = now + TARGET.burst * TARGET.divisor + COOLDOWN_MAX;
        self.target_repaid = Some(TARGET.charge(self.target_repaid, since, now).min(latest));
        self.limit_repaid = Some(LIMIT.charge(self.limit_repaid, since, now));
    }

    /// Returns how long to wait until both token buckets (`TARGET` and `LIMIT`) allow writes to be
    /// paused again.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        TARGET.wait(self.target_repaid, now).max(self.limit_wait(now))
    }

    /// Returns how long to wait until the hard limit (`LIMIT`) allows writes to be paused again.
    pub(super) fn limit_wait(&self, now: Instant) -> Duration {
        LIMIT.wait(self.limit_repaid, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    /// Simulates 100 seconds in which writes are paused for `pause` as often as `budget` allows.
    /// Returns the fraction of the time for which writes were paused.
    fn saturate(budget: &mut PauseBudget, now: &mut Instant, pause: Duration) -> f64 {
        let (begun, mut paused) = (*now, Duration::ZERO);
        while *now - begun < Duration::from_secs(100) {
            *now += budget.wait(*now);
            budget.charge(*now, *now + pause);
            *now += pause;
            paused += pause;
        }
        paused.div_duration_f64(*now - begun)
    }

    #[test]
    fn short_pauses_take_a_tenth_of_the_time_and_timeouts_a_fifth() {
        for (pause, share) in [(Duration::from_millis(5), 0.1), (TIMEOUT, 0.2)] {
            let found = saturate(&mut PauseBudget::default(), &mut Instant::now(), pause);
            assert!((found - share).abs() < 0.01, "{pause:?}: {found}");
        }
    }

    #[test]
    fn one_timeout_causes_only_a_short_wait_even_under_load() {
        let (mut budget, mut now) = (PauseBudget::default(), Instant::now());
        saturate(&mut budget, &mut now, Duration::from_millis(5));
        budget.charge(now, now + TIMEOUT);
        assert_eq!(budget.wait(now + TIMEOUT), COOLDOWN_MAX);
    }
}

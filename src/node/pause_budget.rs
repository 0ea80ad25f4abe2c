//! Limits the share of time for which write barriers pause a shard. This module does no I/O.
//!
//! There are two token buckets, each kept as the time at which its debt is repaid (the generic cell
//! rate algorithm).
//!
//! | bucket | share of time | burst | debt |
//! |---|---|---|---|
//! | target | a tenth | 20 ms | is repaid within [`COOLDOWN_MAX`], so that one timeout does not block snapshots for seconds |
//! | limit | a fifth | 500 ms | is never forgiven, so that repeated timeouts cannot stall writes |

use std::time::Duration;

use tokio::time::Instant;

/// The longest wait for the target.
pub(super) const COOLDOWN_MAX: Duration = Duration::from_millis(500);

const TARGET: Rate = Rate { divisor: 10, burst: Duration::from_millis(20) };
const LIMIT: Rate = Rate { divisor: 5, burst: Duration::from_millis(500) };

struct Rate {
    /// Writes may pause for the elapsed time divided by this number.
    divisor: u32,
    /// The pause time that a full bucket holds.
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

/// The pause time that has been used recently.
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

    /// Returns the time until both the target and the limit allow another pause.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        TARGET.wait(self.target_repaid, now).max(self.limit_wait(now))
    }

    /// Returns the time until the limit allows another pause.
    pub(super) fn limit_wait(&self, now: Instant) -> Duration {
        LIMIT.wait(self.limit_repaid, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    /// Pauses for `pause` as often as `budget` allows, for 100 seconds. Returns the paused share.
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

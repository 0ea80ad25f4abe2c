//! Per-user rate and concurrency limits on one node.
//!
//! Rate limiting uses the generic cell rate algorithm (GCRA), whose only state is the time at which
//! the next call would be due if calls arrived evenly. A call that is more than one second early is
//! rejected, which allows a burst of one second's worth of calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use super::document::User;
use crate::error::{Error, Result};

const SECOND: u64 = 1_000_000_000;

/// Suggested retry delay when a user exceeds the concurrency limit.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// One user's limits and current usage on this node.
#[derive(Debug, Default)]
pub(super) struct Limits {
    /// Maximum calls per second, or 0 for no limit.
    rate: u32,
    /// Maximum concurrent calls, or 0 for no limit.
    in_flight: u32,
    running: AtomicU32,
    /// The theoretical arrival time of the next call, in nanoseconds on the monotonic clock.
    due: AtomicU64,
}

impl Limits {
    /// Returns the limiter for `user`, or `None` if the user has no limits. Reuses the previous
    /// limiter (`before`) if the limits are unchanged, so that the user's current usage is
    /// preserved.
    pub(super) fn of(user: &User, before: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        let User { rate, in_flight, .. } = *user;
        if (rate, in_flight) == (0, 0) {
            return None;
        }
        let same = before.filter(|it| (it.rate, it.in_flight) == (rate, in_flight));
        Some(same.map_or_else(|| Arc::new(Self { rate, in_flight, ..Self::default() }), Arc::clone))
    }

    /// Admits a call at the monotonic time `now`.
    ///
    /// # Errors
    ///
    /// Returns QUOTA with a retry delay if a limit is exceeded.
    pub(super) fn enter(self: &Arc<Self>, now: Duration) -> Result<CallPermit> {
        let before = self.running.fetch_add(1, Ordering::Relaxed);
        let running = CallPermit(Arc::clone(self));
        if self.in_flight > 0 && before >= self.in_flight {
            let message = format!(
                "the user has {before} calls in flight, and the limit is {}; the request was not applied",
                self.in_flight
            );
            return Err(Error::quota(message, RETRY_AFTER).with("max", self.in_flight));
        }
        if self.rate > 0 {
            self.check_rate(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX))?;
        }
        Ok(running)
    }

    fn check_rate(&self, now: u64) -> Result<()> {
        let step = SECOND / u64::from(self.rate);
        let next = |due: u64| {
            let due = due.max(now) + step;
            (due <= now + SECOND).then_some(due)
        };
        let taken = self.due.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        taken.map(drop).map_err(|due| {
            let wait = Duration::from_nanos((due + step).saturating_sub(now + SECOND));
            let rate = self.rate;
            let message = format!(
                "the user is limited to {rate} calls per second; the request was not applied"
            );
            Error::quota(message, wait.max(Duration::from_millis(1))).with("max", rate)
        })
    }
}

/// Counts a call toward the concurrency limit until the permit is dropped.
#[derive(Debug)]
pub struct CallPermit(Arc<Limits>);

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Reason;

    fn limits(rate: u32, in_flight: u32) -> Arc<Limits> {
        let user = User { rate, in_flight, ..User::default() };
        Limits::of(&user, None).expect("there are some")
    }

    #[test]
    fn calls_above_the_rate_are_rejected_with_a_retry_delay() {
        let limits = limits(10, 0);
        let mut now = Duration::from_secs(5);
        for call in 0..10 {
            assert!(limits.enter(now).is_ok(), "{call}: a second's worth may come at once");
        }
        let refused = limits.enter(now).expect_err("too early");
        assert_eq!(refused.reason(), Reason::Quota);
        now += refused.retry_after().expect("a retry delay");
        assert!(limits.enter(now).is_ok());
        assert!(limits.enter(now).is_err(), "one turn, one call");
    }

    #[test]
    fn concurrent_calls_are_limited_until_a_permit_is_dropped() {
        let limits = limits(0, 2);
        let first = limits.enter(Duration::ZERO).expect("there is room");
        let _second = limits.enter(Duration::ZERO).expect("there is room");
        assert!(limits.enter(Duration::ZERO).is_err());
        drop(first);
        assert!(limits.enter(Duration::ZERO).is_ok());
        let user = User { in_flight: 2, ..User::default() };
        let same = Limits::of(&user, Some(&limits)).expect("there are some");
        assert!(Arc::ptr_eq(&same, &limits), "a change of others does not reset the count");
    }
}

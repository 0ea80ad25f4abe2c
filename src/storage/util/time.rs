//! Timestamps and the clock abstraction. All code reads the time from a [`Clock`], so that tests
//! can control it.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A point in time: milliseconds since 1970-01-01 UTC. Zero is "the beginning", before every real
/// time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// A sentinel that is earlier than every real timestamp.
    pub const BEGINNING: Self = Self(0);

    /// A sentinel that is later than every real timestamp.
    pub const NEVER: Self = Self(u64::MAX);

    /// Creates a timestamp from milliseconds since 1970-01-01 UTC.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since 1970-01-01 UTC.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Adds `duration`, rounded down to milliseconds. Saturates instead of overflowing.
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(millis))
    }

    /// Returns the time elapsed from `earlier` to `self`, or zero if `self` is not later.
    pub fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// A thread-safe source of time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current wall-clock time. It can jump in either direction when the system clock
    /// is set.
    fn now(&self) -> Timestamp;

    /// Returns the monotonic time since a fixed point. It never goes backwards, and is only
    /// meaningful within one process.
    fn steady(&self) -> Duration;
}

/// The system clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the system clock")]
    fn now(&self) -> Timestamp {
        let since = std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp::BEGINNING.saturating_add(since)
    }

    fn steady(&self) -> Duration {
        static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
        BEGUN.elapsed()
    }
}

/// A clock that only moves when a test moves it. Clones share the same time.
#[derive(Debug, Clone, Default)]
pub struct ManualClock {
    wall: Arc<AtomicU64>,
    steady: Arc<AtomicU64>,
}

impl ManualClock {
    /// Creates a test clock whose wall-clock time is `now`.
    pub fn new(now: Timestamp) -> Self {
        let clock = Self::default();
        clock.set(now);
        clock
    }

    /// Sets the wall-clock time to `now`, which may be in the past. The monotonic time is
    /// unchanged.
    pub fn set(&self, now: Timestamp) {
        self.wall.store(now.as_millis(), Ordering::SeqCst);
    }

    /// Advances both the wall-clock time and the monotonic time.
    pub fn advance(&self, by: Duration) {
        self.set(self.now().saturating_add(by));
        let steady = Timestamp(self.steady.load(Ordering::SeqCst)).saturating_add(by);
        self.steady.store(steady.as_millis(), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.wall.load(Ordering::SeqCst))
    }

    fn steady(&self) -> Duration {
        Duration::from_millis(self.steady.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_saturate_instead_of_wrapping() {
        let end = Timestamp::from_millis(u64::MAX);
        assert_eq!(end.saturating_add(Duration::from_secs(1)), end);
        assert_eq!(Timestamp::BEGINNING.saturating_since(end), Duration::ZERO);
    }

    #[test]
    fn a_manual_clock_is_shared_by_its_clones() {
        let clock = ManualClock::new(Timestamp::from_millis(5));
        clock.clone().advance(Duration::from_millis(7));
        assert_eq!(clock.now(), Timestamp::from_millis(12));
        clock.clone().set(Timestamp::from_millis(3));
        assert_eq!((clock.now().as_millis(), clock.steady()), (3, Duration::from_millis(7)));
    }
}

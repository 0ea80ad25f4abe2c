//! Write throttling, like RocksDB's write stalls but gradual: slows writes down as flushes and
//! compactions fall behind, so that writes rarely have to stop.
//!
//! The **pressure** ranges from 0 (no throttling) to 1 (maximum throttling). It is the largest of
//! three values, for the level 0 table count, the compaction debt (estimated pending compaction
//! bytes) and the sealed memtable count. Each grows linearly from its soft to its hard limit. The
//! admitted write rate falls exponentially with the pressure, from
//! [`rate_max`](PacerOptions::rate_max) to [`rate_min`](PacerOptions::rate_min), so there is no
//! sudden drop. Delays are spread over all writes: each write waits for as long as the bytes
//! admitted before it take at the current rate.
//!
//! The engine reports the load whenever its tree changes, and requests admission before each write,
//! with no lock held. The caller supplies the time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// Settings that decide when writes are slowed down, and how much.
#[derive(Debug, Clone)]
pub struct PacerOptions {
    /// Tables in level 0 above which writes are slowed down. Default 8.
    pub l0_soft: usize,
    /// Tables in level 0 at which writes are throttled to `rate_min`. Default 20.
    pub l0_hard: usize,
    /// Tables in level 0 at which writes stop. Default 36.
    pub l0_stop: usize,
    /// Compaction debt (estimated pending compaction bytes) above which writes are slowed down.
    /// Default 16 GiB.
    pub debt_soft_bytes: u64,
    /// Compaction debt at which writes are throttled to `rate_min`. Default 64 GiB.
    pub debt_hard_bytes: u64,
    /// Writes stop when this many memtables are waiting to be flushed, and are slowed down when
    /// more than one is waiting. Default 4.
    pub sealed_stop: usize,
    /// Write rate in bytes per second when throttling begins. Default 512 MiB.
    pub rate_max: u64,
    /// Write rate in bytes per second at maximum throttling. Default 2 MiB.
    pub rate_min: u64,
}

impl Default for PacerOptions {
    fn default() -> Self {
        Self {
            l0_soft: 8,
            l0_hard: 20,
            l0_stop: 36,
            debt_soft_bytes: 16 << 30,
            debt_hard_bytes: 64 << 30,
            sealed_stop: 4,
            rate_max: 512 << 20,
            rate_min: 2 << 20,
        }
    }
}

/// The flush and compaction backlog that determines throttling.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Tables in level 0.
    pub(crate) l0_tables: usize,
    /// Pending compaction bytes, as estimated by the picker's `debt_bytes`.
    pub(crate) debt_bytes: u64,
    /// Number of immutable memtables that are waiting to be flushed.
    pub(crate) sealed: usize,
}

/// The cause of a write stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Level 0 has too many tables.
    LevelZero,
    /// Too many bytes are waiting to be compacted.
    Debt,
    /// Too many memtables are waiting to be flushed.
    Memtables,
}

/// The pacer's decision about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Write immediately.
    Now,
    /// Write after this delay, or as soon as throttling ends ([`Pacer::rate`]).
    After(Duration),
    /// Writes are stopped. Wait until the engine reports a changed flush or compaction backlog,
    /// then request admission again.
    Stop,
}

/// Cumulative write stall statistics for one cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stalls {
    /// Number of writes that were delayed.
    pub(crate) delays: u64,
    /// Total time for which writes were delayed.
    pub(crate) delayed: Duration,
    /// Times a write was stopped.
    pub(crate) stops: u64,
}

/// A write rate limiter driven by the flush and compaction backlog.
#[derive(Debug)]
pub(crate) struct Pacer {
    // Immutable.
    options: PacerOptions,
    // Internally synchronised.
    /// The admitted rate in bytes per second, or [`UNLIMITED`] or [`STOPPED`]. Unthrottled writes
    /// read only this field.
    rate: AtomicU64,
    // Writes lock this only while they are throttled.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    cause: Option<Cause>,
    /// The time until which the next write must wait, so that the bytes admitted so far do not
    /// exceed the rate limit.
    passed_at: Duration,
    stalls: [Stalls; 3],
}

/// Shorter delays accumulate until they reach this length, because threads cannot sleep more
/// precisely.
const DELAY_MIN: Duration = Duration::from_millis(1);

const UNLIMITED: u64 = u64::MAX;
const STOPPED: u64 = 0;

impl Pacer {
    /// Creates a rate limiter that delays no writes until the engine reports a backlog.
    pub(crate) fn new(options: PacerOptions) -> Self {
        assert!(
            options.l0_soft < options.l0_hard && options.l0_hard <= options.l0_stop,
            "pacer limits must satisfy l0_soft < l0_hard <= l0_stop"
        );
        assert!(options.debt_soft_bytes < options.debt_hard_bytes && options.sealed_stop > 1);
        assert!(0 < options.rate_min && options.rate_min <= options.rate_max);
        Self { options, rate: AtomicU64::new(UNLIMITED), state: Mutex::default() }
    }

    /// Recomputes the write rate limit from the flush and compaction backlog.
    pub(crate) fn report(&self, load: Load) {
        let (cause, pressure) = self.options.pressure(load);
        let rate = match cause {
            None => UNLIMITED,
            Some(_) if self.options.must_stop(load) => STOPPED,
            Some(_) => self.options.rate(pressure),
        };
        let mut state = self.state.lock();
        state.cause = cause;
        if cause.is_none() {
            state.passed_at = Duration::ZERO;
        }
        self.rate.store(rate, Ordering::Relaxed);
    }

    /// Requests admission for a write of size `bytes`. `now` returns monotonic time since an
    /// arbitrary origin, and is only called while writes are throttled.
    #[inline]
    pub(crate) fn admit(&self, bytes: u64, now: impl FnOnce() -> Duration) -> Admission {
        match self.rate.load(Ordering::Relaxed) {
            UNLIMITED => Admission::Now,
            _ => self.throttle(bytes, now()),
        }
    }

    #[cold]
    fn throttle(&self, bytes: u64, now: Duration) -> Admission {
        let mut state = self.state.lock();
        // The rate may have changed meanwhile.
        let rate = self.rate.load(Ordering::Relaxed);
        let Some(cause) = state.cause else { return Admission::Now };
        if rate == STOPPED {
            state.stalls[cause as usize].stops += 1;
            return Admission::Stop;
        }
        let start = state.passed_at.max(now);
        state.passed_at = start + duration_of(bytes, rate);
        // A write's delay depends only on the size of earlier writes. The size of this write delays
        // the next write.
        let delay = start.saturating_sub(now);
        if delay < DELAY_MIN {
            return Admission::Now;
        }
        let stalls = &mut state.stalls[cause as usize];
        stalls.delays += 1;
        stalls.delayed += delay;
        Admission::After(delay)
    }

    /// Returns the stall statistics for `cause`.
    pub(crate) fn stalls(&self, cause: Cause) -> Stalls {
        self.state.lock().stalls[cause as usize]
    }

    /// Returns the current rate limit in bytes per second, or `None` if unlimited.
    pub(crate) fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|&rate| rate != UNLIMITED)
    }
}

impl PacerOptions {
    /// Returns how strongly to throttle writes, from 0 (not at all) to 1 (maximum), and the backlog
    /// that causes the throttling. The cause is `None` if writes are not throttled.
    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    fn pressure(&self, load: Load) -> (Option<Cause>, f64) {
        let grows = |value: u64, soft: u64, hard: u64| {
            let over = value.saturating_sub(soft) as f64;
            (over / (hard - soft) as f64).min(1.0)
        };
        let count = |number: usize| number as u64;
        let all = [
            (Cause::Memtables, grows(count(load.sealed), 1, count(self.sealed_stop))),
            (
                Cause::LevelZero,
                grows(count(load.l0_tables), count(self.l0_soft), count(self.l0_hard)),
            ),
            (Cause::Debt, grows(load.debt_bytes, self.debt_soft_bytes, self.debt_hard_bytes)),
        ];
        let most = all.into_iter().reduce(|a, b| if b.1 > a.1 { b } else { a });
        most.filter(|&(_, pressure)| pressure > 0.0)
            .map_or((None, 0.0), |(cause, pressure)| (Some(cause), pressure))
    }

    fn must_stop(&self, load: Load) -> bool {
        load.l0_tables >= self.l0_stop || load.sealed >= self.sealed_stop
    }

    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between two rates"
    )]
    fn rate(&self, pressure: f64) -> u64 {
        let (max, min) = (self.rate_max as f64, self.rate_min as f64);
        (max * (min / max).powf(pressure)) as u64
    }
}

/// Returns the time needed to write `bytes` bytes at `rate` bytes per second.
fn duration_of(bytes: u64, rate: u64) -> Duration {
    let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn pacer(load: Load) -> Pacer {
        let pacer = Pacer::new(PacerOptions::default());
        pacer.report(load);
        pacer
    }

    fn l0(l0_tables: usize) -> Load {
        Load { l0_tables, ..Load::default() }
    }

    #[test]
    fn unthrottled_writes_do_not_read_the_clock() {
        let pacer = pacer(Load { l0_tables: 8, debt_bytes: 16 << 30, sealed: 1 });
        assert_eq!(pacer.rate(), None);
        assert_eq!(pacer.admit(1 << 40, || panic!("asked")), Admission::Now);
    }

    #[test]
    fn rate_falls_by_one_factor_for_each_table_until_its_minimum() {
        let rates: Vec<_> =
            (9..36).map(|tables| pacer(l0(tables)).rate().expect("slowed")).collect();
        let factor = 256f64.powf(1.0 / 12.0);
        for (index, pair) in rates.windows(2).take(11).enumerate() {
            #[expect(clippy::cast_precision_loss, reason = "small")]
            let fell = pair[0] as f64 / pair[1] as f64;
            assert!((fell / factor - 1.0).abs() < 0.001, "at {}: by {fell}", index + 9);
        }
        assert!(rates[11..].iter().all(|&rate| rate == 2 * MIB), "{rates:?}");
        assert_eq!(pacer(l0(36)).admit(1, || Duration::ZERO), Admission::Stop);
    }

    #[test]
    fn writes_wait_for_the_bytes_of_earlier_writes() {
        let pacer = pacer(l0(20));
        let at = |millis| move || Duration::from_millis(millis);
        assert_eq!(pacer.admit(MIB, at(1000)), Admission::Now);
        assert_eq!(pacer.admit(MIB, at(1000)), Admission::After(Duration::from_millis(500)));
        assert_eq!(pacer.admit(MIB, at(1200)), Admission::After(Duration::from_millis(800)));
        // An idle period does not allow a burst above the rate limit afterwards.
        assert_eq!(pacer.admit(MIB, at(9000)), Admission::Now);
        let stalls = pacer.stalls(Cause::LevelZero);
        assert_eq!((stalls.delays, stalls.delayed.as_millis(), stalls.stops), (2, 1300, 0));
        // Bytes admitted before throttling ended do not count when it resumes.
        pacer.report(Load::default());
        pacer.report(l0(20));
        assert_eq!(pacer.admit(MIB, at(9000)), Admission::Now);
    }

    #[test]
    fn small_writes_wait_together() {
        let pacer = pacer(l0(20));
        // At 2 MiB per second, each 20-byte write adds about 10 microseconds of delay.
        let admitted = (0..300).map(|_| pacer.admit(20, || Duration::ZERO));
        let at_once = admitted.take_while(|admission| *admission == Admission::Now).count();
        assert!((100..110).contains(&at_once), "{at_once}");
    }

    #[test]
    fn each_cause_slows_writes_and_is_counted_separately() {
        let loads = [
            (Cause::LevelZero, l0(30)),
            (Cause::Debt, Load { debt_bytes: 20 << 30, ..Load::default() }),
            (Cause::Memtables, Load { sealed: 2, ..Load::default() }),
        ];
        let pacer = pacer(Load::default());
        for (cause, load) in loads {
            pacer.report(load);
            // This large write delays the next write.
            pacer.admit(1000 * MIB, || Duration::ZERO);
            let before = pacer.stalls(cause).delays;
            assert!(matches!(pacer.admit(1, || Duration::ZERO), Admission::After(_)), "{cause:?}");
            assert_eq!(pacer.stalls(cause).delays, before + 1, "{cause:?}");
        }
        pacer.report(Load { sealed: 4, l0_tables: 30, ..Load::default() });
        assert_eq!(pacer.admit(1, || Duration::ZERO), Admission::Stop);
        assert_eq!(pacer.stalls(Cause::Memtables).stops, 1);
        pacer.report(Load::default());
        assert_eq!(pacer.admit(1, || Duration::ZERO), Admission::Now);
    }

    proptest! {
        #[test]
        fn more_load_never_admits_more(
            l0_tables in 0..50usize, sealed in 0..6usize, debt in 0..100u64, which in 0..3u8,
        ) {
            let load = Load { l0_tables, sealed, debt_bytes: debt << 30 };
            let more = match which {
                0 => Load { l0_tables: l0_tables + 1, ..load },
                1 => Load { sealed: sealed + 1, ..load },
                _ => Load { debt_bytes: load.debt_bytes + (1 << 30), ..load },
            };
            let rate = |load| pacer(load).rate().unwrap_or(u64::MAX);
            prop_assert!(rate(more) <= rate(load));
        }
    }
}

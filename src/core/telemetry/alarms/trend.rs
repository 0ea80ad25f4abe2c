//! Predicts when a disk will be full, by linear extrapolation of the last hour's free space.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Time between two samples.
const SAMPLE_EVERY: Duration = Duration::from_mins(1);

/// Number of samples to keep: one hour's worth, plus the newest.
const SAMPLES_MAX: usize = 61;

/// Minimum observation window. Compactions use extra space temporarily, which would distort the
/// trend of a shorter window.
const OBSERVED_MIN: Duration = Duration::from_mins(15);

/// The free space of a disk over the last hour.
#[derive(Debug, Default)]
pub struct Trend(VecDeque<(Instant, u64)>);

impl Trend {
    /// Records that `free` bytes are free. Returns the time until only `reserve` bytes remain, at
    /// the last hour's rate. Returns `None` if free space is not shrinking or there are too few
    /// samples.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub fn note(&mut self, now: Instant, free: u64, reserve: u64) -> Option<Duration> {
        let samples = &mut self.0;
        if samples.back().is_none_or(|(last, _)| now.duration_since(*last) >= SAMPLE_EVERY) {
            samples.push_back((now, free));
        }
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        let (first, before) = *samples.front()?;
        let passed = now.duration_since(first);
        let used = before.checked_sub(free).filter(|used| *used > 0)?;
        let left = free.saturating_sub(reserve) as f64 / used as f64;
        // Cap the estimate so that the `Duration` cannot overflow. The cap is longer than any
        // disk's lifetime.
        let left = left.min(1e6);
        (passed >= OBSERVED_MIN).then(|| passed.mul_f64(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_fill_rate_is_extrapolated() {
        let (mut trend, start) = (Trend::default(), Instant::now());
        let mut note = |minutes: u32, free| trend.note(start + SAMPLE_EVERY * minutes, free, 100);
        for minute in 0..15 {
            assert_eq!(note(minute, 10_000 - u64::from(minute)), None, "too little is known");
        }
        for minute in 15..200 {
            // Free space shrinks by one byte per minute.
            let left = note(minute, 10_000 - u64::from(minute)).expect("it gets less");
            let minutes = left.as_secs_f64() / 60.0;
            let expected = f64::from(9_900 - minute);
            assert!((minutes - expected).abs() < 1.0, "{minutes} and not {expected}");
        }
        for minute in 200..300 {
            let left = note(minute, 9_800);
            assert!(minute < 261 || left.is_none(), "it stays the same for an hour: {left:?}");
        }
        assert_eq!(note(300, 9_900), None, "it gets more");
    }
}

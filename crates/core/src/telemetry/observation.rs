//! The present state of a node for people: what it does now, and what is wrong with it.
//!
//! Metrics count since the start. Two [`Counts`] give the [`RecentRates`] of the time between them.

use std::time::Duration;

use super::Alarm;
use super::metrics::{Metrics, Op};
use crate::util::fs::Space;

/// Operations that wait for changes. Their time says nothing about the node.
const WAITING: [Op; 2] = [Op::Watch, Op::Poll];

/// The part of the calls that were faster than [`RecentRates::p99`].
const MOST: f64 = 0.99;

/// The newest look at a node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observation {
    /// The alarms, the most urgent first.
    pub alarms: Vec<Alarm>,
    /// How much it does, and how fast.
    pub pace: RecentRates,
    /// The disk with its data; `None` if it stores nothing on disk.
    pub disk: Option<Space>,
    /// Shards that it leads.
    pub leads: usize,
}

/// Calls and syncs in a short time.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RecentRates {
    /// Calls in a second, without those that wait for changes.
    pub calls: f64,
    /// Those of them in a second that the node could not serve.
    pub errors: f64,
    /// Time within which 99 of 100 calls were answered; `None` if there were none. An estimate.
    pub p99: Option<Duration>,
    /// Time within which 99 of 100 syncs of the log ended; `None` if there were none. An estimate.
    pub sync_p99: Option<Duration>,
}

/// Counts since the start of a node. Durations are counted by powers of two of a microsecond.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    calls: Vec<u64>,
    errors: u64,
    syncs: Vec<u64>,
}

impl Counts {
    /// Reads the calls from `metrics`. `syncs` are those of the log, by their time.
    pub fn new(metrics: &Metrics, syncs: &[u64]) -> Self {
        let mut counts = Self { syncs: syncs.to_vec(), ..Self::default() };
        for op in Op::ALL.into_iter().filter(|op| !WAITING.contains(op)) {
            let (times, errors) = metrics.operation(op).times();
            counts.calls.resize(times.len(), 0);
            for (count, more) in counts.calls.iter_mut().zip(times) {
                *count += more;
            }
            counts.errors += errors;
        }
        counts
    }

    /// Returns the pace since `earlier`, which was `passed` ago.
    #[expect(clippy::cast_precision_loss, reason = "rates, for people")]
    pub fn pace_since(&self, earlier: &Self, passed: Duration) -> RecentRates {
        let between = |now: &[u64], then: &[u64]| -> Vec<u64> {
            let then = then.iter().copied().chain(std::iter::repeat(0));
            now.iter().zip(then).map(|(now, then)| now.saturating_sub(then)).collect()
        };
        let calls = between(&self.calls, &earlier.calls);
        let syncs = between(&self.syncs, &earlier.syncs);
        let rate = |count: u64| {
            if passed.is_zero() { 0.0 } else { count as f64 / passed.as_secs_f64() }
        };
        RecentRates {
            calls: rate(calls.iter().sum()),
            errors: rate(self.errors.saturating_sub(earlier.errors)),
            p99: quantile(&calls, MOST),
            sync_p99: quantile(&syncs, MOST),
        }
    }
}

/// Estimates the time within which `part` of the counted durations ended. `counts[n]` has those up
/// to `2^n` microseconds. Within them they are taken as evenly spread.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
fn quantile(counts: &[u64], part: f64) -> Option<Duration> {
    let all: u64 = counts.iter().sum();
    let rank = part * all as f64;
    let mut below = 0.0;
    for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        let count = *count as f64;
        if below + count >= rank {
            let end = Duration::from_micros(1 << bucket);
            let begin = if bucket == 0 { Duration::ZERO } else { end / 2 };
            let into = ((rank - below) / count).clamp(0.0, 1.0);
            return Some(begin + end.saturating_sub(begin).mul_f64(into));
        }
        below += count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Outcome;

    #[test]
    fn quantile_lies_in_the_bucket_of_its_rank() {
        let micros = |counts: &[u64]| quantile(counts, 0.99).map(|time| time.as_micros());
        assert_eq!((micros(&[]), micros(&[0, 0])), (None, None));
        assert_eq!(micros(&[0, 0, 0, 100]), Some(7), "between 4 and 8");
        assert_eq!(micros(&[99, 0, 0, 1]), Some(1), "one of a hundred may be slower");
        assert_eq!(micros(&[90, 0, 0, 10]), Some(7));
    }

    #[test]
    fn pace_is_that_of_the_time_between_two_looks() {
        let metrics = Metrics::new();
        let record = |op, outcome, count| {
            for _ in 0..count {
                metrics.operation(op).record(outcome, Duration::from_millis(1));
            }
        };
        record(Op::Put, Outcome::Error, 7);
        let before = Counts::new(&metrics, &[0, 5]);
        let still = before.pace_since(&before, Duration::from_secs(10));
        assert_eq!(still, RecentRates::default());
        record(Op::Get, Outcome::Ok, 90);
        record(Op::Get, Outcome::Error, 10);
        // These have waited for a change, however long.
        record(Op::Watch, Outcome::Error, 50);
        let pace = Counts::new(&metrics, &[0, 5, 1]).pace_since(&before, Duration::from_secs(10));
        assert_eq!((pace.calls, pace.errors), (10.0, 1.0));
        let (call, sync) = (pace.p99.expect("some"), pace.sync_p99.expect("one"));
        assert!(call > Duration::from_micros(512) && call <= Duration::from_micros(1_024));
        assert!(sync > Duration::from_micros(2) && sync <= Duration::from_micros(4));
    }
}

//! A summary of a node's current activity and alarms, for operators.
//!
//! Metrics are cumulative since startup, so [`RecentRates`] are computed from the difference
//! between two samples of [`Counts`].

use std::time::Duration;

use kvstore_storage::util::fs::Space;

use super::Alarm;
use super::metrics::Metrics;
use crate::operations::{OperationClass, Rpc};

/// The quantile of [`RecentRates::p99`].
const P99: f64 = 0.99;

/// The latest sample of a node's state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observation {
    /// The alarms, the most urgent first.
    pub alarms: Vec<Alarm>,
    /// Recent throughput and latency.
    pub pace: RecentRates,
    /// Space on the data disk, or `None` if the node stores nothing on disk.
    pub disk: Option<Space>,
    /// The number of shards that the node leads.
    pub leads: usize,
}

/// Throughput and latency over a short interval.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RecentRates {
    /// Calls per second, excluding watches and polls.
    pub calls: f64,
    /// Calls per second that the node could not serve, excluding watches and polls.
    pub errors: f64,
    /// Estimated p99 call latency, or `None` if there were no calls.
    pub p99: Option<Duration>,
    /// Estimated p99 latency of log syncs, or `None` if there were no syncs.
    pub sync_p99: Option<Duration>,
}

/// Cumulative counts since startup. Durations are counted in power-of-two microsecond buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    calls: Vec<u64>,
    errors: u64,
    syncs: Vec<u64>,
}

impl Counts {
    /// Samples the call counts from `metrics`. `syncs` is the latency histogram of log syncs.
    pub fn new(metrics: &Metrics, syncs: &[u64]) -> Self {
        let mut counts = Self { syncs: syncs.to_vec(), ..Self::default() };
        for rpc in Rpc::metered().filter(|rpc| rpc.class() != OperationClass::Waiting) {
            let (times, errors) = metrics.operation(rpc).times();
            counts.calls.resize(times.len(), 0);
            for (count, more) in counts.calls.iter_mut().zip(times) {
                *count += more;
            }
            counts.errors += errors;
        }
        counts
    }

    /// Returns the rates between an earlier sample and this one. `passed` is the time between the
    /// two samples.
    #[expect(clippy::cast_precision_loss, reason = "rates are only displayed")]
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
            p99: quantile(&calls, P99),
            sync_p99: quantile(&syncs, P99),
        }
    }
}

/// Estimates a quantile of a histogram, interpolating linearly within a bucket. `part` selects the
/// quantile, for example 0.99. `counts[n]` is the bucket whose upper bound is `2^n` microseconds.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
pub fn quantile(counts: &[u64], part: f64) -> Option<Duration> {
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
    use crate::operations::Rpc;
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
    fn rates_cover_the_interval_between_two_samples() {
        let metrics = Metrics::new();
        let record = |op, outcome, count| {
            for _ in 0..count {
                metrics.operation(op).record(outcome, Duration::from_millis(1));
            }
        };
        record(Rpc::Put, Outcome::Error, 7);
        let before = Counts::new(&metrics, &[0, 5]);
        let still = before.pace_since(&before, Duration::from_secs(10));
        assert_eq!(still, RecentRates::default());
        record(Rpc::Get, Outcome::Ok, 90);
        record(Rpc::Get, Outcome::Error, 10);
        // Watches are excluded, because they wait for changes for an arbitrary time.
        record(Rpc::Watch, Outcome::Error, 50);
        let pace = Counts::new(&metrics, &[0, 5, 1]).pace_since(&before, Duration::from_secs(10));
        assert_eq!((pace.calls, pace.errors), (10.0, 1.0));
        let (call, sync) = (pace.p99.expect("some"), pace.sync_p99.expect("one"));
        assert!(call > Duration::from_micros(512) && call <= Duration::from_micros(1_024));
        assert!(sync > Duration::from_micros(2) && sync <= Duration::from_micros(4));
    }
}

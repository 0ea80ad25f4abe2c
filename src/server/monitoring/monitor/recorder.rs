//! Derives the samples of the metrics history from the counters that the node keeps anyway, so the
//! history adds no work to the request path.

use std::collections::VecDeque;
use std::iter::repeat;
use std::path::Path;
use std::time::{Duration, Instant};

use kvstore_core::operations::{OperationClass, Rpc};
use kvstore_core::telemetry::{Metrics, quantile};
use kvstore_db::raft::Status;
use kvstore_net::proto::admin::OperationMetrics;
use kvstore_net::proto::raft::{FollowerLag, MetricsSample};
use kvstore_storage::util::fs::disk_usage;

use super::RATE_SAMPLES;
use crate::admin::add_histogram;

/// The data directory is measured again after this multiple of the time that the last measurement
/// took, within the bounds below, because a large directory is expensive to walk.
const DISK_PAUSE_FACTOR: u32 = 1_000;
const DISK_PAUSE_MIN: Duration = Duration::from_secs(10);
const DISK_PAUSE_MAX: Duration = Duration::from_mins(2);

/// The cumulative counters at one time.
struct Counters {
    at: Instant,
    /// The latency histogram and the error count of each operation in [`Rpc::ALL`].
    operations: Vec<(Vec<u64>, u64)>,
    syncs: Vec<u64>,
}

impl Counters {
    /// Returns the latency histogram and the error count of `op` since `earlier`.
    fn since(&self, earlier: &Self, op: Rpc) -> (Vec<u64>, u64) {
        let now = &self.operations[op as usize];
        let then = &earlier.operations[op as usize];
        (increase(&now.0, &then.0), now.1.saturating_sub(then.1))
    }
}

/// Subtracts two histograms, and drops trailing empty buckets.
fn increase(now: &[u64], then: &[u64]) -> Vec<u64> {
    let pairs = now.iter().zip(then.iter().chain(repeat(&0)));
    let mut counts: Vec<u64> = pairs.map(|(now, then)| now.saturating_sub(*then)).collect();
    counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
    counts
}

/// Turns cumulative counters into samples.
#[derive(Default)]
pub(super) struct Recorder {
    /// The last [`RATE_SAMPLES`] readings, oldest first.
    readings: VecDeque<Counters>,
    /// The size of the data directory, and when to measure it again.
    disk_used: Option<(u64, Instant)>,
}

impl Recorder {
    /// Returns the requests and log syncs since the previous call, or `None` on the first call.
    pub(super) fn sample(
        &mut self,
        metrics: &Metrics,
        syncs: &[u64],
        now: Instant,
    ) -> Option<MetricsSample> {
        if self.readings.len() == RATE_SAMPLES {
            self.readings.pop_front();
        }
        let operations = Rpc::ALL.iter().map(|op| metrics.operation(*op).times()).collect();
        self.readings.push_back(Counters { at: now, operations, syncs: syncs.to_vec() });

        let [.., previous, current] = &*self.readings.make_contiguous() else { return None };
        let mut sample = MetricsSample {
            millis: now.duration_since(previous.at).as_millis().try_into().ok()?,
            syncs: increase(syncs, &previous.syncs),
            ..MetricsSample::default()
        };
        for op in Rpc::metered() {
            let calls = match op.class() {
                OperationClass::Read => &mut sample.reads,
                OperationClass::Write => &mut sample.writes,
                _ => continue,
            };
            let (latencies, errors) = current.since(previous, op);
            *calls += latencies.iter().sum::<u64>();
            sample.errors += errors;
            add_histogram(&mut sample.latencies, &latencies);
        }
        Some(sample)
    }

    /// Returns the recent metrics of each operation that has been used, ordered by name.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    pub(super) fn operations(&self) -> Vec<OperationMetrics> {
        let (Some(first), Some(last)) = (self.readings.front(), self.readings.back()) else {
            return Vec::new();
        };

        let seconds = last.at.duration_since(first.at).as_secs_f64().max(f64::EPSILON);
        let describe = |op: Rpc| {
            let total: u64 = last.operations[op as usize].0.iter().sum();
            let (latencies, errors) = last.since(first, op);
            let is_load = matches!(op.class(), OperationClass::Read | OperationClass::Write);
            (total > 0 && is_load).then(|| OperationMetrics {
                op: op.label().to_owned(),
                calls: latencies.iter().sum::<u64>() as f64 / seconds,
                errors: errors as f64 / seconds,
                p50_seconds: quantile(&latencies, 0.5).map(|time| time.as_secs_f64()),
                p99_seconds: quantile(&latencies, 0.99).map(|time| time.as_secs_f64()),
                total: total as f64,
            })
        };

        let mut operations: Vec<_> = Rpc::metered().filter_map(describe).collect();
        operations.sort_unstable_by(|left, right| left.op.cmp(&right.op));
        operations
    }

    /// Returns the recently measured size of the data directory.
    pub(super) fn disk_used(&mut self, data: &Path) -> u64 {
        let now = Instant::now();
        if let Some((bytes, _)) = self.disk_used.filter(|(_, due)| now < *due) {
            return bytes;
        }
        let bytes = disk_usage(data);
        let pause = (now.elapsed() * DISK_PAUSE_FACTOR).clamp(DISK_PAUSE_MIN, DISK_PAUSE_MAX);
        self.disk_used = Some((bytes, now + pause));
        bytes
    }
}

/// Returns the followers that are known to lag behind a leader. Empty for any other replica.
pub(super) fn follower_lags(status: &Status) -> impl Iterator<Item = FollowerLag> {
    status.lag.iter().filter_map(|(replica, lag)| {
        let entries = lag.filter(|entries| *entries > 0)?;
        Some(FollowerLag { node: status.replicas.get(replica)?.0.clone(), entries })
    })
}

#[cfg(test)]
mod tests {
    use kvstore_core::telemetry::Outcome;

    use super::*;

    #[test]
    fn samples_count_new_client_requests_only() {
        let (metrics, mut recorder, start) = (Metrics::new(), Recorder::default(), Instant::now());
        let record = |op, outcome| metrics.operation(op).record(outcome, Duration::from_micros(4));
        record(Rpc::Put, Outcome::Error);
        assert_eq!(recorder.sample(&metrics, &[5], start), None);

        record(Rpc::Get, Outcome::Ok);
        record(Rpc::Get, Outcome::Invalid);
        for op in [Rpc::Put, Rpc::Stats, Rpc::Watch, Rpc::Poll] {
            record(op, Outcome::Error);
        }
        let sample = recorder.sample(&metrics, &[5, 1, 0], start + Duration::from_secs(2));
        let sample = sample.expect("the second reading");
        assert_eq!((sample.millis, sample.reads, sample.writes, sample.errors), (2_000, 2, 1, 1));
        assert_eq!((sample.latencies, sample.syncs), (vec![0, 0, 3], vec![0, 1]));
        let operations = recorder.operations();
        let rates: Vec<_> =
            operations.iter().map(|it| (&*it.op, it.calls, it.errors, it.total)).collect();
        assert_eq!(rates, [("get", 1.0, 0.0, 2.0), ("put", 0.5, 0.5, 2.0)]);

        for seconds in [4, 6, 8, 10, 12] {
            recorder.sample(&metrics, &[], start + Duration::from_secs(seconds));
        }
        assert!(recorder.operations().iter().all(|it| it.calls == 0.0 && it.p99_seconds.is_none()));
    }
}

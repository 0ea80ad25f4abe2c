//! A ring buffer with this node's metrics of the last hour.
//!
//! Samples hold counts and histograms rather than rates and percentiles, so that they can be merged
//! over time and across nodes. They are stored encoded, in about 100 bytes each.
//!
//! Samples are stamped with the monotonic clock, and a query gives the age of its window rather
//! than a time. Clock skew and clock steps therefore cannot misalign the nodes' histories.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use kvstore_net::proto::admin::OperationMetrics;
use kvstore_net::proto::raft::{FollowerLag, HistoryPoints, HistoryQuery, MetricsSample};
use parking_lot::Mutex;
use prost::Message as _;

/// One hour at the monitor's interval of two seconds.
pub(super) const SAMPLES_MAX: usize = 1_800;

/// Maximum number of points in a series.
pub(super) const POINTS_MAX: u32 = 360;

/// A sample keeps only this many lagging nodes, so that its size is independent of the cluster's.
pub(super) const FOLLOWERS_MAX: usize = 8;

/// Limits that no real histogram reaches. They keep a faulty peer's data from causing an overflow.
const BUCKETS_MAX: usize = 40;
const COUNT_MAX: u64 = 1 << 53;

/// This node's recent metrics. Thread-safe.
#[derive(Default)]
pub struct MetricsHistory {
    /// The monotonic time at the end of each sample, and the encoded sample. Oldest first.
    samples: Mutex<VecDeque<(Duration, Vec<u8>)>>,
    operations: Mutex<Vec<OperationMetrics>>,
}

impl MetricsHistory {
    /// Appends a sample that ends at the monotonic time `now`.
    pub fn push(&self, now: Duration, mut sample: MetricsSample) {
        keep_largest_lags(&mut sample.followers);
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((now, sample.encode_to_vec()));
    }

    /// Replaces the current per-operation metrics, which have no history.
    pub fn set_operations(&self, operations: Vec<OperationMetrics>) {
        *self.operations.lock() = operations;
    }

    pub(super) fn operations(&self) -> Vec<OperationMetrics> {
        self.operations.lock().clone()
    }

    /// Downsamples the history. Each sample belongs to the point in which it ends, so a pause of
    /// the process leaves empty points.
    pub(super) fn read(&self, query: &HistoryQuery, now: Duration) -> HistoryPoints {
        let mut points = vec![MetricsSample::default(); query.points.min(POINTS_MAX) as usize];
        let index_of = |ended: Duration| {
            let offset = (ended + Duration::from_millis(query.age_ms)).checked_sub(now)?;
            usize::try_from(offset.as_millis().checked_div(query.step_ms.into())?).ok()
        };
        for (ended, encoded) in &*self.samples.lock() {
            let Some(point) = index_of(*ended).and_then(|it| points.get_mut(it)) else { continue };
            let mut sample = MetricsSample::decode(&encoded[..]).expect("`push` encoded it");
            if query.lag_of.is_empty() {
                accumulate(point, &sample);
            } else {
                sample.followers.retain(|follower| follower.node == query.lag_of);
            }
            point.followers.append(&mut sample.followers);
            keep_largest_lags(&mut point.followers);
        }
        HistoryPoints { points }
    }
}

/// Adds the node's next sample to `point`, except for the lag of other nodes.
fn accumulate(point: &mut MetricsSample, next: &MetricsSample) {
    point.millis += next.millis;
    point.reads += next.reads;
    point.writes += next.writes;
    point.errors += next.errors;
    add_histogram(&mut point.latencies, &next.latencies);
    add_histogram(&mut point.syncs, &next.syncs);
    point.apply_lag = point.apply_lag.max(next.apply_lag);
    point.stall_seconds = point.stall_seconds.max(next.stall_seconds);
    point.disk_used_bytes = next.disk_used_bytes;
    point.disk_free_bytes = next.disk_free_bytes;
    point.memory_bytes = next.memory_bytes;
}

/// Adds the bucket counts of `other` to `total`.
pub fn add_histogram(total: &mut Vec<u64>, other: &[u64]) {
    total.resize(total.len().max(other.len()).min(BUCKETS_MAX), 0);
    for (count, more) in total.iter_mut().zip(other) {
        *count = count.saturating_add(*more).min(COUNT_MAX);
    }
}

/// Keeps the largest lag of each of the [`FOLLOWERS_MAX`] nodes that lag most.
fn keep_largest_lags(followers: &mut Vec<FollowerLag>) {
    followers.sort_by_key(|follower| Reverse(follower.entries));
    for follower in std::mem::take(followers) {
        if followers.len() < FOLLOWERS_MAX && followers.iter().all(|it| it.node != follower.node) {
            followers.push(follower);
        }
    }
}

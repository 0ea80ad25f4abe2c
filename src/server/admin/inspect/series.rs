//! Chooses the time axis of a metrics history, and merges the nodes' points into series.

use std::collections::BTreeMap;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::quantile;
use kvstore_net::proto::admin::{
    GetMetricsHistoryRequest, GetMetricsHistoryResponse, MetricSeries, NodeHistory, SilentNode,
};
use kvstore_net::proto::raft::{HistoryPoints, HistoryQuery, MetricsSample};

use super::history::{POINTS_MAX, add_histogram};

const WINDOW_SECONDS_MAX: u32 = 3_600;
const POINTS_DEFAULT: u32 = 120;

/// Maximum number of points of all nodes together. A point takes 88 bytes in the response.
const TOTAL_POINTS_MAX: usize = 6_000;

/// Twice the sampling interval, so that a late sample does not leave a gap.
const STEP_SECONDS_MIN: u32 = 4;

/// The minimum age of the last point's start. By then every running node has a sample in that
/// point; otherwise the cluster's sums would dip at the end of every chart.
const SETTLE_MS: u64 = 3_000;

/// The time axis of a response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grid {
    now_ms: u64,
    start_ms: u64,
    step_ms: u32,
    points: u32,
}

impl Grid {
    /// Validates `request`, and returns the axis for the series of that many `nodes`.
    pub(super) fn new(
        request: &GetMetricsHistoryRequest,
        nodes: usize,
        now_ms: u64,
    ) -> Result<Self> {
        let window = bounded(
            "window_seconds",
            request.window_seconds,
            WINDOW_SECONDS_MAX,
            WINDOW_SECONDS_MAX,
        )?;
        let requested = bounded("max_points", request.max_points, POINTS_DEFAULT, POINTS_MAX)?;
        let share = u32::try_from(TOTAL_POINTS_MAX / nodes.max(1)).unwrap_or(POINTS_MAX);
        let step_seconds = window.div_ceil(share.clamp(1, requested)).max(STEP_SECONDS_MIN);
        let (points, step_ms) = (window.div_ceil(step_seconds), step_seconds * 1_000);
        let step = u64::from(step_ms);
        let start_ms = if points == 1 {
            now_ms.saturating_sub(step)
        } else {
            // Points start at multiples of the step, so that they do not change between polls.
            (now_ms.saturating_sub(SETTLE_MS) / step).saturating_sub((points - 1).into()) * step
        };
        Ok(Self { now_ms, start_ms, step_ms, points })
    }

    pub(super) fn query(self) -> HistoryQuery {
        let Self { now_ms, start_ms, step_ms, points } = self;
        HistoryQuery { age_ms: now_ms - start_ms, step_ms, points, lag_of: String::new() }
    }

    /// Builds the response for the nodes in `histories` and `silent`. The histories of `others`
    /// contribute only the lag of those nodes.
    pub(super) fn merge(
        self,
        histories: &[(String, HistoryPoints)],
        others: &[(String, HistoryPoints)],
        silent: Vec<SilentNode>,
    ) -> GetMetricsHistoryResponse {
        let empty = || vec![Point::default(); self.points as usize];
        let mut cluster = empty();
        let mut nodes: BTreeMap<&str, Vec<Point>> = BTreeMap::new();
        for (id, history) in histories {
            let points = nodes.entry(id).or_insert_with(empty);
            for ((point, total), sample) in points.iter_mut().zip(&mut cluster).zip(&history.points)
            {
                point.add(sample);
                total.add(sample);
            }
        }

        for (_, history) in histories.iter().chain(others) {
            for (index, (total, sample)) in cluster.iter_mut().zip(&history.points).enumerate() {
                for follower in &sample.followers {
                    let id = follower.node.as_str();
                    if nodes.contains_key(id) || silent.iter().any(|node| node.id == id) {
                        nodes.entry(id).or_insert_with(empty)[index].add_lag(follower.entries);
                        total.add_lag(follower.entries);
                    }
                }
            }
        }

        let nodes = nodes
            .into_iter()
            .map(|(id, points)| NodeHistory { id: id.to_owned(), series: Some(columns(&points)) });
        GetMetricsHistoryResponse {
            start_ms: self.start_ms,
            step_ms: self.step_ms,
            points: self.points,
            cluster: Some(columns(&cluster)),
            nodes: nodes.collect(),
            silent,
        }
    }
}

/// Validates a request field in which 0 selects the default.
fn bounded(field: &'static str, value: u32, default: u32, max: u32) -> Result<u32> {
    if value > max {
        let message = format!("{field} is {value}; it must be at most {max}");
        return Err(Error::new(Reason::InvalidRequest, message).with("field", field));
    }
    Ok(if value == 0 { default } else { value })
}

/// The metrics of one or more nodes during one step. `None` is a gap.
#[derive(Clone, Default)]
struct Point {
    reads: Option<f64>,
    writes: Option<f64>,
    errors: Option<f64>,
    latencies: Vec<u64>,
    syncs: Vec<u64>,
    lag: Option<f64>,
    disk_used: Option<f64>,
    disk_free: Option<f64>,
    memory: Option<f64>,
    stall: Option<f64>,
}

#[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
impl Point {
    /// Adds the metrics of one node.
    fn add(&mut self, sample: &MetricsSample) {
        if sample.millis == 0 {
            return;
        }
        let rate = |count: u64| Some(count as f64 * 1_000.0 / sample.millis as f64);
        for (total, value) in [
            (&mut self.reads, rate(sample.reads)),
            (&mut self.writes, rate(sample.writes)),
            (&mut self.errors, rate(sample.errors)),
            (&mut self.disk_used, sample.disk_used_bytes.map(|bytes| bytes as f64)),
            (&mut self.disk_free, sample.disk_free_bytes.map(|bytes| bytes as f64)),
            (&mut self.memory, sample.memory_bytes),
        ] {
            if let Some(value) = value {
                *total.get_or_insert(0.0) += value;
            }
        }
        add_histogram(&mut self.latencies, &sample.latencies);
        add_histogram(&mut self.syncs, &sample.syncs);
        self.add_lag(sample.apply_lag);
        self.stall = Some(self.stall.unwrap_or(0.0).max(sample.stall_seconds));
    }

    fn add_lag(&mut self, entries: u64) {
        self.lag = Some(self.lag.unwrap_or(0.0).max(entries as f64));
    }
}

fn columns(points: &[Point]) -> MetricSeries {
    let column = |value: fn(&Point) -> Option<f64>| -> Vec<f64> {
        points.iter().map(|point| value(point).unwrap_or(f64::NAN)).collect()
    };
    MetricSeries {
        reads: column(|it| it.reads),
        writes: column(|it| it.writes),
        errors: column(|it| it.errors),
        p50_seconds: column(|it| Some(quantile(&it.latencies, 0.5)?.as_secs_f64())),
        p99_seconds: column(|it| Some(quantile(&it.latencies, 0.99)?.as_secs_f64())),
        sync_p99_seconds: column(|it| Some(quantile(&it.syncs, 0.99)?.as_secs_f64())),
        lag_entries: column(|it| it.lag),
        disk_used_bytes: column(|it| it.disk_used),
        disk_free_bytes: column(|it| it.disk_free),
        memory_bytes: column(|it| it.memory),
        stall_seconds: column(|it| it.stall),
    }
}

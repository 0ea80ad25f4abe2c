//! A server's Prometheus metrics: typed handles for recording, and one registry for scraping.
//!
//! Names and labels are part of the public interface and are never renamed, because dashboards and
//! alerts depend on them. No label ever contains a key or other client-supplied data.
//!
//! Recording an operation costs one array lookup and two relaxed atomic adds ([`Timings`]).
//! `kvstore_operations_total` is derived from the same histograms. Values that other components
//! maintain, both gauges and histograms ([`ExternalHistogram`]), are set by callbacks on each
//! scrape.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, proto};

use super::external::ExternalHistogram;
use super::open_resources::OpenResources;
use super::process::ProcessCollector;
use super::timings::Timings;
#[doc(inline)]
use crate::operations::Rpc;

/// Number of finite buckets for sync latency. The last bound is 2^26 us, or 67 s.
const FSYNC_BOUNDED: usize = 27;

/// Number of finite buckets for the group commit size. The last bound is 2^11.
const GROUP_BOUNDED: usize = 12;

/// The outcome of an operation: the label `outcome`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Served, including with a "key not found" or "version mismatch" response.
    Ok,
    /// Rejected because the request is malformed or exceeds a per-request limit.
    Invalid,
    /// Rejected because of the node's or cluster's state, failed, or had an unknown outcome.
    Error,
}

/// The latency histograms of one operation, by outcome.
#[derive(Default)]
pub struct Operation {
    ok: Timings,
    invalid: Timings,
    error: Timings,
}

impl Operation {
    /// Counts one operation and how long it took.
    #[inline]
    pub fn record(&self, outcome: Outcome, duration: Duration) {
        match outcome {
            Outcome::Ok => self.ok.record(duration),
            Outcome::Invalid => self.invalid.record(duration),
            Outcome::Error => self.error.record(duration),
        }
    }

    /// Returns the latency bucket counts over all outcomes, and the number of errors.
    pub fn times(&self) -> (Vec<u64>, u64) {
        let error = self.error.totals();
        let all = self.ok.totals().and(&self.invalid.totals()).and(&error);
        (all.buckets().to_vec(), error.count())
    }
}

/// A callback that sets gauges just before a scrape. It must not block for long or read the
/// metrics.
pub type OnScrape = Box<dyn Fn() + Send + Sync>;

/// All metrics of one server. Thread-safe.
pub struct Metrics {
    registry: Registry,
    operations: Arc<[Operation]>,
    on_scrape: Mutex<Vec<Arc<OnScrape>>>,
    rejected: IntCounterVec,
    memory_usage: IntGaugeVec,
    disk_usage: IntGaugeVec,
    peer_sent: IntCounterVec,
    pipeline_requests: IntCounter,
    pipelined_calls: IntCounter,
    /// Client requests in flight.
    pub inflight_requests: IntGauge,
    /// Total size of the client requests in flight.
    pub inflight_bytes: IntGauge,
    /// Keys that were found expired and removed.
    pub expired_keys: IntCounter,
    /// Time of each sync of the log to stable storage, in microseconds.
    pub wal_fsync: ExternalHistogram,
    /// The number of writes in each group commit.
    pub wal_group_size: ExternalHistogram,
    /// Log lines lost because no destination accepted them.
    pub log_lines_dropped: IntCounter,
    /// Connections, streams and watches that are open.
    pub held: OpenResources,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates all metrics at zero, in a registry of their own.
    pub fn new() -> Self {
        let registry = Registry::new();
        let operations: Arc<[Operation]> = Rpc::ALL.iter().map(|_| Operation::default()).collect();
        let inflight_requests =
            gauges(&registry, "kvstore_inflight_requests", "Requests currently in flight", "hop");
        let inflight_bytes = gauges(
            &registry,
            "kvstore_inflight_bytes",
            "Memory charged to clients for requests, unsent responses, sessions and watches, in bytes",
            "hop",
        );
        let fsync = ("kvstore_wal_fsync_duration_seconds", "Latency of write-ahead log syncs");
        let wal_fsync = ExternalHistogram::new(fsync, 1e6, FSYNC_BOUNDED);
        let group_size =
            ("kvstore_wal_group_size", "Writes per write-ahead log sync (group commit)");
        let wal_group_size = ExternalHistogram::new(group_size, 1.0, GROUP_BOUNDED);
        for histogram in [&wal_fsync, &wal_group_size] {
            register(&registry, histogram);
        }
        let collector = OperationsCollector::new(Arc::clone(&operations));
        registry.register(Box::new(collector)).expect(UNIQUE);
        registry.register(Box::new(ProcessCollector::new())).expect(UNIQUE);

        let metrics = Self {
            operations,
            wal_fsync,
            on_scrape: Mutex::new(Vec::new()),
            rejected: counters(
                &registry,
                "kvstore_rejected_total",
                "Rejected requests, by error reason",
                "reason",
            ),
            memory_usage: gauges(
                &registry,
                "kvstore_memory_usage_bytes",
                "Memory in use, by kind",
                "kind",
            ),
            disk_usage: gauges(
                &registry,
                "kvstore_disk_usage_bytes",
                "Disk space in use, by kind",
                "kind",
            ),
            peer_sent: counters(
                &registry,
                "kvstore_peer_sent_bytes_total",
                "Bytes sent to other nodes, by kind",
                "kind",
            ),
            pipeline_requests: counter(
                &registry,
                "kvstore_pipeline_requests_total",
                "Requests that carried several calls of a client library",
            ),
            pipelined_calls: counter(
                &registry,
                "kvstore_pipelined_calls_total",
                "Calls that arrived in such requests",
            ),
            inflight_requests: inflight_requests.with_label_values(&["client"]),
            inflight_bytes: inflight_bytes.with_label_values(&["client"]),
            expired_keys: counter(&registry, "kvstore_expired_keys_total", "Expired keys removed"),
            log_lines_dropped: counter(
                &registry,
                "kvstore_log_lines_dropped_total",
                "Log lines dropped because the output was blocked or failed",
            ),
            wal_group_size,
            held: OpenResources::new(&registry),
            registry,
        };
        // These series must exist from startup.
        for kind in ["cache", "memtable"] {
            metrics.memory_usage(kind);
        }
        for kind in ["log", "snapshots", "tables"] {
            metrics.disk_usage(kind);
        }
        for kind in ["messages", "files"] {
            metrics.peer_sent(kind);
        }
        metrics
    }

    /// Returns the histograms of `op`. The caller may keep the reference.
    #[inline]
    pub fn operation(&self, op: Rpc) -> &Operation {
        &self.operations[op as usize]
    }

    /// Returns the number of calls of each operation, regardless of outcome.
    pub fn operations(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Rpc::metered().map(|rpc| {
            let cells = self.operation(rpc);
            let count = cells.ok.count() + cells.invalid.count() + cells.error.count();
            (rpc.label(), count)
        })
    }

    /// Counts a rejected request. `reason` is an error reason of the public API.
    pub fn rejected(&self, reason: &'static str) {
        self.rejected.with_label_values(&[reason]).inc();
    }

    /// Counts a pipeline request with this many calls.
    pub fn pipelined(&self, calls: usize) {
        self.pipeline_requests.inc();
        self.pipelined_calls.inc_by(calls as u64);
    }

    /// Returns the memory usage gauge for `kind`: `cache` or `memtable`.
    pub fn memory_usage(&self, kind: &'static str) -> IntGauge {
        self.memory_usage.with_label_values(&[kind])
    }

    /// Returns the disk usage gauge for `kind`: `log`, `snapshots` or `tables`.
    pub fn disk_usage(&self, kind: &'static str) -> IntGauge {
        self.disk_usage.with_label_values(&[kind])
    }

    /// Returns the counter of bytes sent to peers for `kind`: `messages` (mostly log entries) or
    /// `files` (snapshot files).
    pub fn peer_sent(&self, kind: &'static str) -> IntCounter {
        self.peer_sent.with_label_values(&[kind])
    }

    /// Calls `callback` each time before the metrics are read.
    pub fn on_scrape(&self, callback: OnScrape) {
        self.on_scrape.lock().push(Arc::new(callback));
    }

    /// Registers another component's metrics. Fails if a name is already taken.
    pub fn register(&self, collector: Box<dyn Collector>) -> prometheus::Result<()> {
        self.registry.register(collector)
    }

    /// Returns the current values of all metrics, sorted by name.
    pub fn gather(&self) -> Vec<proto::MetricFamily> {
        // Clone the list to release the lock, because a callback may be slow or register callbacks.
        let callbacks = self.on_scrape.lock().clone();
        for callback in callbacks {
            callback();
        }
        self.registry.gather()
    }
}

const UNIQUE: &str = "the registry is new and the names differ";

pub(super) fn register<C: Collector + Clone + 'static>(registry: &Registry, collector: &C) {
    registry.register(Box::new(collector.clone())).expect(UNIQUE);
}

pub(super) fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    let counter = IntCounter::new(name, help).expect("the name is valid");
    register(registry, &counter);
    counter
}

fn counters(registry: &Registry, name: &str, help: &str, label: &str) -> IntCounterVec {
    let counters = IntCounterVec::new(Opts::new(name, help), &[label]).expect("the name is valid");
    register(registry, &counters);
    counters
}

pub(super) fn gauges(registry: &Registry, name: &str, help: &str, label: &str) -> IntGaugeVec {
    let gauges = IntGaugeVec::new(Opts::new(name, help), &[label]).expect("the name is valid");
    register(registry, &gauges);
    gauges
}

pub(super) fn desc((name, help): (&str, &str), labels: &[&str]) -> Desc {
    let labels = labels.iter().map(|label| (*label).to_owned()).collect();
    Desc::new(name.to_owned(), help.to_owned(), labels, HashMap::new()).expect("the name is valid")
}

pub(super) fn family(
    desc: &Desc,
    kind: proto::MetricType,
    metrics: Vec<proto::Metric>,
) -> proto::MetricFamily {
    let mut family = proto::MetricFamily::default();
    family.set_name(desc.fq_name.clone());
    family.set_help(desc.help.clone());
    family.set_field_type(kind);
    family.set_metric(metrics);
    family
}

pub(super) fn labelled(labels: &[(&str, &str)]) -> proto::Metric {
    let pair = |(name, value): &(&str, &str)| {
        let mut pair = proto::LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    proto::Metric::from_label(labels.iter().map(pair).collect())
}

/// Exports the [`Operation`] histograms as two metrics: a counter labelled by `op` and `outcome`,
/// and a latency histogram labelled by `op`.
struct OperationsCollector {
    operations: Arc<[Operation]>,
    total: Desc,
    duration: Desc,
}

impl OperationsCollector {
    fn new(operations: Arc<[Operation]>) -> Self {
        let total = ("kvstore_operations_total", "API calls, by operation and outcome");
        let duration =
            ("kvstore_operation_duration_seconds", "API call latency on this node, by operation");
        Self {
            operations,
            total: desc(total, &["op", "outcome"]),
            duration: desc(duration, &["op"]),
        }
    }
}

impl Collector for OperationsCollector {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.total, &self.duration]
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus counts in f64")]
    fn collect(&self) -> Vec<proto::MetricFamily> {
        let mut counts = Vec::new();
        let mut durations = Vec::new();
        for rpc in Rpc::metered() {
            let cells = &self.operations[rpc as usize];
            let ok = cells.ok.totals();
            let invalid = cells.invalid.totals();
            let error = cells.error.totals();
            for (outcome, totals) in [("error", &error), ("invalid", &invalid), ("ok", &ok)] {
                let mut counter = proto::Counter::default();
                counter.set_value(totals.count() as f64);
                let mut metric = labelled(&[("op", rpc.label()), ("outcome", outcome)]);
                metric.set_counter(counter);
                counts.push(metric);
            }
            let mut metric = labelled(&[("op", rpc.label())]);
            metric.set_histogram(ok.and(&invalid).and(&error).to_proto());
            durations.push(metric);
        }
        vec![
            family(&self.total, proto::MetricType::COUNTER, counts),
            family(&self.duration, proto::MetricType::HISTOGRAM, durations),
        ]
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::time::Instant;

    use super::*;

    fn names(metrics: &Metrics) -> Vec<String> {
        metrics.gather().iter().map(|family| family.name().to_owned()).collect()
    }

    #[test]
    fn documented_metrics_exist_from_startup() {
        let names = names(&Metrics::new());
        for name in [
            "kvstore_operations_total",
            "kvstore_memory_usage_bytes",
            "kvstore_disk_usage_bytes",
            "kvstore_operation_duration_seconds",
            "kvstore_inflight_requests",
            "kvstore_streams",
            "kvstore_watchers",
            "kvstore_watch_events_total",
            "kvstore_watch_resets_total",
            "process_resident_memory_bytes",
            "process_cpu_seconds_total",
        ] {
            assert!(names.iter().any(|known| known == name), "{name} is missing in {names:?}");
        }
        assert!(names.is_sorted());
    }

    #[test]
    fn operations_are_counted_by_kind_and_outcome() {
        let metrics = Metrics::new();
        metrics.operation(Rpc::Get).record(Outcome::Ok, Duration::from_micros(10));
        metrics.operation(Rpc::Get).record(Outcome::Error, Duration::from_micros(10));
        metrics.operation(Rpc::Get).record(Outcome::Invalid, Duration::from_micros(10));
        metrics.operation(Rpc::Scan).record(Outcome::Ok, Duration::from_secs(100));
        let text = metrics.text(&|name: &str| name.starts_with("kvstore_operation"));
        for line in [
            "kvstore_operations_total{op=\"get\",outcome=\"ok\"} 1",
            "kvstore_operations_total{op=\"get\",outcome=\"error\"} 1",
            "kvstore_operations_total{op=\"get\",outcome=\"invalid\"} 1",
            "kvstore_operations_total{op=\"scan\",outcome=\"ok\"} 1",
            "kvstore_operation_duration_seconds_bucket{op=\"get\",le=\"0.000008\"} 0",
            "kvstore_operation_duration_seconds_bucket{op=\"get\",le=\"0.000016\"} 3",
            "kvstore_operation_duration_seconds_bucket{op=\"scan\",le=\"67.108864\"} 0",
            "kvstore_operation_duration_seconds_bucket{op=\"scan\",le=\"+Inf\"} 1",
            "kvstore_operation_duration_seconds_count{op=\"scan\"} 1",
            "kvstore_operation_duration_seconds_sum{op=\"scan\"} 100",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn gauges_are_set_when_they_are_read() {
        let metrics = Metrics::new();
        let gauge = metrics.memory_usage("cache");
        metrics.on_scrape(Box::new(move || gauge.set(42)));
        let text = metrics.text(&|name: &str| name == "kvstore_memory_usage_bytes");
        assert!(text.contains("kvstore_memory_usage_bytes{kind=\"cache\"} 42\n"), "{text}");
    }

    /// Recording takes 8 to 12 ns on one thread in a release build, so sampling is unnecessary. The
    /// bound applies only in a benchmark run; see `benches/README.md`.
    #[test]
    #[ignore = "long"]
    fn recording_a_get_is_cheap() {
        const ROUNDS: u32 = 1_000_000;
        let metrics = Metrics::new();
        let get = metrics.operation(Rpc::Get);
        let best = (0..5)
            .map(|_| {
                let start = Instant::now();
                for round in 0..ROUNDS {
                    get.record(Outcome::Ok, black_box(Duration::from_nanos(u64::from(round))));
                }
                start.elapsed() / ROUNDS
            })
            .min();
        println!("recording one operation takes {best:?}");
        let is_benchmark = std::env::var_os("KVSTORE_TEST_BENCHMARK").is_some();
        assert!(!is_benchmark || best < Some(Duration::from_nanos(100)), "{best:?}");
        assert_eq!(get.ok.count(), u64::from(5 * ROUNDS));
    }
}

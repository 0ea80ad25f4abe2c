//! Exports the storage engine's statistics as metrics. The engine (`storage`) defines the set of
//! statistics, and an engine without statistics has no such metrics.
//!
//! A statistic `name` becomes the gauge `kvstore_engine_name`. Related statistics are grouped into
//! labelled families:
//!
//! | statistic | metric |
//! |---|---|
//! | `l0_tables`, `l0_bytes`, ... | `kvstore_engine_level_tables`, `kvstore_engine_level_bytes`, by `level` |
//! | `compactions_size`, ... | `kvstore_engine_compactions`, by `reason` |
//! | `delays_debt`, `stops_debt`, ... | `kvstore_engine_delays`, `kvstore_engine_stops`, by `reason` |
//! | `delayed_debt_millis`, ... | `kvstore_engine_delayed_millis`, by `reason` |
//!
//! A monotonic statistic is also exported as the counter `kvstore_storage_name_total`, with times
//! converted to seconds. Its gauge remains for existing dashboards. The counters need a different
//! prefix because OpenMetrics strips `_total` from the family name, which would then collide with
//! the gauge.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto;

use super::metrics::{desc, family, labelled};

/// Returns the statistics by name. Called on each scrape, so it must not block for long.
pub type StatsSource = Box<dyn Fn() -> BTreeMap<&'static str, f64> + Send + Sync>;

/// The statistics that never decrease while an engine is open, and are therefore also exported as
/// counters. Each entry has the gauge's name, the counter's name, and the divisor that converts to
/// the counter's unit.
const COUNTERS: [(&str, &str, f64); 17] = [
    ("background_failures", "background_failures", 1.0),
    ("cache_evictions", "cache_evictions", 1.0),
    ("cache_reads", "cache_reads", 1.0),
    ("compacted_bytes", "compacted_bytes", 1.0),
    ("compactions", "compactions", 1.0),
    ("delayed_millis", "delayed_seconds", 1e3),
    ("delays", "delays", 1.0),
    ("files_opened", "files_opened", 1.0),
    ("flushed_bytes", "flushed_bytes", 1.0),
    ("flushes", "flushes", 1.0),
    ("log_records", "log_records", 1.0),
    ("log_sync_micros", "log_sync_seconds", 1e6),
    ("log_syncs", "log_syncs", 1.0),
    ("lookups_filtered", "lookups_filtered", 1.0),
    ("lookups_found", "lookups_found", 1.0),
    ("lookups_passed_for_nothing", "lookups_passed_for_nothing", 1.0),
    ("stops", "stops", 1.0),
];

/// The help text of each metric family, keyed by its name without the prefix and `_total`. A
/// statistic that is exported as both a gauge and a counter has one entry, unless the two metrics
/// have different units and therefore different names.
const HELP: [(&str, &str); 41] = [
    ("background_failures", "Background flushes and compactions that failed"),
    ("cache_block_bytes", "Bytes of blocks in the block cache"),
    ("cache_blocks", "Number of blocks in the block cache"),
    ("cache_budget_bytes", "Capacity of the block cache in bytes"),
    ("cache_evictions", "Blocks evicted from the block cache or not admitted to it"),
    ("cache_hit_ratio", "Fraction of point lookup block reads served by the block cache"),
    ("cache_hits", "Point lookup block reads served by the block cache (sampled)"),
    ("cache_misses", "Point lookup block reads that missed the block cache (sampled)"),
    ("cache_pinned_bytes", "Bytes of the block cache that open SSTables have pinned"),
    ("cache_reads", "Blocks read from SSTable files after a block cache miss"),
    ("compacted_bytes", "Bytes written by compactions"),
    ("compacting_tables", "SSTables that are currently being compacted"),
    ("compaction_debt_bytes", "Estimated bytes that pending compactions have to write"),
    ("compactions", "Completed compactions, by reason"),
    ("delayed_millis", "Total write delay from throttling in milliseconds, by reason"),
    ("delayed_seconds", "Total write delay from throttling in seconds, by reason"),
    ("delays", "Writes throttled so that flushes or compactions can catch up, by reason"),
    ("files_open", "SSTable file handles that are currently open"),
    ("files_opened", "Times that an SSTable file was opened"),
    ("filter_hit_ratio", "Fraction of SSTable lookups of absent keys that a filter avoided"),
    ("flushed_bytes", "Bytes written by memtable flushes"),
    ("flushes", "Completed memtable flushes"),
    ("level_bytes", "Total size of the SSTables in bytes, by LSM level"),
    ("level_tables", "Number of SSTables, by LSM level"),
    ("log_bytes", "Size of the write-ahead log on disk in bytes"),
    ("log_records", "Records appended to the write-ahead log"),
    ("log_segments", "Number of write-ahead log segment files"),
    ("log_sync_micros", "Total time spent syncing the write-ahead log in microseconds"),
    ("log_sync_seconds", "Total time spent syncing the write-ahead log in seconds"),
    ("log_syncs", "Syncs of the write-ahead log"),
    ("lookups_filtered", "SSTable lookups that a filter avoided (sampled)"),
    ("lookups_found", "SSTable lookups that passed the filter and found the key (sampled)"),
    ("lookups_passed_for_nothing", "SSTable lookups that were filter false positives (sampled)"),
    ("memtable_bytes", "Memory used by all memtables in bytes"),
    ("open_views", "Read snapshots that are open in the sled engine"),
    ("read_amplification_max", "Maximum number of SSTables that a point lookup may check"),
    ("sealed_memtables", "Immutable memtables waiting to be flushed"),
    ("space_amplification_estimate", "Size of all SSTables divided by that of the last level"),
    ("stops", "Writes stopped until flushes or compactions caught up, by reason"),
    ("view_images_bytes", "Bytes of old values that the sled engine retains for snapshots"),
    ("write_amplification", "Bytes written by flushes and compactions per byte flushed"),
];

/// The help text of a statistic that is missing from `HELP`.
const FALLBACK_HELP: &str = "A storage engine statistic; see `kvstore status`";

/// A Prometheus collector that exports engine statistics as gauges and counters.
pub struct EngineCollector {
    statistics: StatsSource,
    counted: Mutex<BTreeMap<&'static str, MonotonicCounter>>,
}

/// Keeps a counter monotonic when its statistic drops because an engine was closed.
#[derive(Default)]
struct MonotonicCounter {
    last: f64,
    /// The amount that engines contributed to the statistic before they were closed. The current
    /// statistic no longer includes this amount.
    closed: f64,
}

impl MonotonicCounter {
    /// Converts the engine statistic's current value (the `now` argument) to the exported counter
    /// value. The result never decreases, because Prometheus would interpret a decrease as a
    /// restart.
    fn up_to(&mut self, now: f64) -> f64 {
        self.closed += (self.last - now).max(0.0);
        self.last = now;
        self.closed + now
    }
}

/// The series of each family, keyed by metric name, help text and label name.
type Families = BTreeMap<(String, &'static str, Option<&'static str>), Vec<proto::Metric>>;

impl EngineCollector {
    /// Creates a collector of `statistics`.
    pub fn new(statistics: StatsSource) -> Self {
        Self { statistics, counted: Mutex::default() }
    }
}

impl Collector for EngineCollector {
    fn desc(&self) -> Vec<&Desc> {
        // The names are unknown until the statistics are read.
        Vec::new()
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let (mut gauges, mut counters) = (Families::new(), Families::new());
        // Hold the lock while reading the statistics, because concurrent scrapes could otherwise
        // record older values after newer ones.
        let mut counted = self.counted.lock();
        for (statistic, value) in (self.statistics)() {
            let (name, label) = family_and_label(statistic);
            let series = || match &label {
                Some((label, value)) => labelled(&[(label, value)]),
                None => labelled(&[]),
            };
            let label_name = label.as_ref().map(|(label, _)| *label);

            if let Some((_, counter, unit)) = COUNTERS.iter().find(|(known, ..)| *known == name) {
                let mut count = proto::Counter::default();
                count.set_value(counted.entry(statistic).or_default().up_to(value) / unit);
                let mut metric = series();
                metric.set_counter(count);
                let name = format!("kvstore_storage_{counter}_total");
                counters.entry((name, help_text(counter), label_name)).or_default().push(metric);
            }

            let mut gauge = proto::Gauge::default();
            gauge.set_value(value);
            let mut metric = series();
            metric.set_gauge(gauge);
            let key = (format!("kvstore_engine_{name}"), help_text(&name), label_name);
            gauges.entry(key).or_default().push(metric);
        }

        let make = |kind| {
            move |((name, help, label), metrics): ((String, &'static str, Option<&str>), _)| {
                let labels: Vec<&str> = label.into_iter().collect();
                family(&desc((&name, help), &labels), kind, metrics)
            }
        };
        let gauges = gauges.into_iter().map(make(proto::MetricType::GAUGE));
        gauges.chain(counters.into_iter().map(make(proto::MetricType::COUNTER))).collect()
    }
}

/// Returns the help text of a metric family. `name` must be given without the metric prefix and the
/// `_total` suffix.
fn help_text(name: &str) -> &'static str {
    HELP.iter().find(|(known, _)| *known == name).map_or(FALLBACK_HELP, |(_, help)| *help)
}

/// Maps a statistic to its family name, without the prefix, and to its label, if it has one.
fn family_and_label(statistic: &str) -> (String, Option<(&'static str, String)>) {
    if let Some((level, what)) = statistic.strip_prefix('l').and_then(|rest| rest.split_once('_'))
        && level.bytes().all(|byte| byte.is_ascii_digit())
    {
        return (format!("level_{what}"), Some(("level", level.to_owned())));
    }
    if let Some(reason) = statistic.strip_prefix("delayed_").and_then(|r| r.strip_suffix("_millis"))
    {
        return ("delayed_millis".to_owned(), Some(("reason", reason.to_owned())));
    }
    for family in ["compactions", "delays", "stops"] {
        if let Some(reason) = statistic.strip_prefix(family).and_then(|rest| rest.strip_prefix('_'))
        {
            return (family.to_owned(), Some(("reason", reason.to_owned())));
        }
    }
    (statistic.to_owned(), None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Metrics;

    #[test]
    fn statistics_become_gauges_and_related_ones_share_a_family() {
        let metrics = Metrics::new();
        let statistics = BTreeMap::from([
            ("cache_blocks", 7.0),
            ("l0_tables", 3.0),
            ("l6_tables", 9.0),
            ("log_bytes", 5.0),
            ("compactions_level_zero", 2.0),
            ("delayed_debt_millis", 1.5),
            ("stops_memtables", 1.0),
        ]);
        let collector = EngineCollector::new(Box::new(move || statistics.clone()));
        metrics.register(Box::new(collector)).expect("the names are free");
        let text = metrics.text(&|name: &str| {
            name.starts_with("kvstore_engine_") || name.starts_with("kvstore_storage_")
        });
        for line in [
            "kvstore_engine_cache_blocks 7",
            "kvstore_engine_level_tables{level=\"0\"} 3",
            "kvstore_engine_level_tables{level=\"6\"} 9",
            "kvstore_engine_log_bytes 5",
            "kvstore_engine_compactions{reason=\"level_zero\"} 2",
            "kvstore_engine_delayed_millis{reason=\"debt\"} 1.5",
            "kvstore_engine_stops{reason=\"memtables\"} 1",
            "# TYPE kvstore_engine_compactions gauge",
            "# TYPE kvstore_storage_compactions_total counter",
            "kvstore_storage_compactions_total{reason=\"level_zero\"} 2",
            "kvstore_storage_delayed_seconds_total{reason=\"debt\"} 0.0015",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn help_texts_state_the_unit_of_their_family() {
        let metrics = Metrics::new();
        let statistics = || BTreeMap::from([("log_sync_micros", 1.0), ("unlisted", 1.0)]);
        metrics.register(Box::new(EngineCollector::new(Box::new(statistics)))).expect("free names");
        let help = |name: &str| metrics.reading(name, &[]).expect("it exists").description;
        assert!(help("kvstore_engine_log_sync_micros").ends_with(" in microseconds"));
        assert!(help("kvstore_storage_log_sync_seconds_total").ends_with(" in seconds"));
        assert_eq!(help("kvstore_engine_unlisted"), FALLBACK_HELP);
        for (gauge, counter, _) in COUNTERS {
            assert_ne!(help_text(gauge), FALLBACK_HELP, "{gauge}");
            assert_ne!(help_text(counter), FALLBACK_HELP, "{counter}");
        }
    }

    #[test]
    fn counters_keep_what_closed_engines_have_counted() {
        let metrics = Metrics::new();
        let flushes = Mutex::new(vec![5.0, 2.0, 3.0]);
        let next = move || BTreeMap::from([("flushes", flushes.lock().pop().unwrap_or_default())]);
        metrics.register(Box::new(EngineCollector::new(Box::new(next)))).expect("free names");
        for (gauge, counter) in [(3, 3), (2, 3), (5, 6)] {
            let text = metrics.text(&|name: &str| name.contains("flushes"));
            for line in [
                format!("kvstore_engine_flushes {gauge}\n"),
                format!("kvstore_storage_flushes_total {counter}\n"),
            ] {
                assert!(text.contains(&line), "{line} is missing in\n{text}");
            }
        }
    }

    #[test]
    fn engine_without_statistics_has_no_metrics() {
        let metrics = Metrics::new();
        let collector = EngineCollector::new(Box::new(BTreeMap::new));
        metrics.register(Box::new(collector)).expect("the names are free");
        assert!(!metrics.gather().iter().any(|family| family.name().starts_with("kvstore_engine")));
    }
}

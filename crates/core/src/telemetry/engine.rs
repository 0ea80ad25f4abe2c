//! Shows the figures of the storage engine as metrics. The engine (`storage`) decides which figures
//! there are. An engine without figures has no such metrics.
//!
//! A figure `name` is the gauge `kvstore_engine_name`. Some families have a label instead:
//!
//! | figure | metric |
//! |---|---|
//! | `l0_tables`, `l0_bytes`, ... | `kvstore_engine_level_tables`, `kvstore_engine_level_bytes`, by `level` |
//! | `compactions_size`, ... | `kvstore_engine_compactions`, by `reason` |
//! | `delays_debt`, `stops_debt`, ... | `kvstore_engine_delays`, `kvstore_engine_stops`, by `reason` |
//! | `delayed_debt_millis`, ... | `kvstore_engine_delayed_millis`, by `reason` |
//!
//! A figure that only grows is also a counter, `kvstore_storage_name_total`, with times in seconds.
//! The gauges of the same figures stay for existing dashboards. The counters need another first
//! word: OpenMetrics names their family without `_total`, and a name stands for one family.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto;

use super::metrics::{desc, family, labelled};
pub use crate::compat::telemetry_engine::*;

/// Returns the figures by name. Called when the metrics are read. Must not block for long.
pub type StatsSource = Box<dyn Fn() -> BTreeMap<&'static str, f64> + Send + Sync>;

/// Families of figures that only grow while an engine is open: the figure, its counter, and the
/// amount of the figure that counts as 1.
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

/// See the [module](self).
pub struct EngineCollector {
    figures: StatsSource,
    counted: Mutex<BTreeMap<&'static str, MonotonicCounter>>,
}

/// A figure that is shown as a counter.
#[derive(Default)]
struct MonotonicCounter {
    last: f64,
    /// The counts of closed engines, which the figures lack.
    closed: f64,
}

impl MonotonicCounter {
    /// Returns the count for the figure `now`. It never decreases, because readers would take that
    /// for a restart.
    fn up_to(&mut self, now: f64) -> f64 {
        self.closed += (self.last - now).max(0.0);
        self.last = now;
        self.closed + now
    }
}

/// The series of families by name and label.
type Families = BTreeMap<(String, Option<&'static str>), Vec<proto::Metric>>;

impl EngineCollector {
    /// Creates a collector of `figures`.
    pub fn new(figures: StatsSource) -> Self {
        Self { figures, counted: Mutex::default() }
    }
}

impl Collector for EngineCollector {
    fn desc(&self) -> Vec<&Desc> {
        // The names are unknown until the figures are read.
        Vec::new()
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let (mut gauges, mut counters) = (Families::new(), Families::new());
        // Hold the lock while the figures are read. Otherwise one of two readers could count older
        // figures after newer ones.
        let mut counted = self.counted.lock();
        for (figure, value) in (self.figures)() {
            let (name, label) = place(figure);
            let series = || match &label {
                Some((label, value)) => labelled(&[(label, value)]),
                None => labelled(&[]),
            };
            let label_name = label.as_ref().map(|(label, _)| *label);
            if let Some((_, counter, unit)) = COUNTERS.iter().find(|(known, ..)| *known == name) {
                let mut count = proto::Counter::default();
                count.set_value(counted.entry(figure).or_default().up_to(value) / unit);
                let mut metric = series();
                metric.set_counter(count);
                let name = format!("kvstore_storage_{counter}_total");
                counters.entry((name, label_name)).or_default().push(metric);
            }
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value);
            let mut metric = series();
            metric.set_gauge(gauge);
            gauges.entry((format!("kvstore_engine_{name}"), label_name)).or_default().push(metric);
        }
        let make = |kind| {
            move |((name, label), metrics): ((String, Option<&str>), _)| {
                let labels: Vec<&str> = label.into_iter().collect();
                let help = "A figure of the storage engine, see `kvstore status`";
                family(&desc((&name, help), &labels), kind, metrics)
            }
        };
        let gauges = gauges.into_iter().map(make(proto::MetricType::GAUGE));
        gauges.chain(counters.into_iter().map(make(proto::MetricType::COUNTER))).collect()
    }
}

/// Returns the metric of a figure, without its prefix, and its label there.
fn place(figure: &str) -> (String, Option<(&'static str, String)>) {
    if let Some((level, what)) = figure.strip_prefix('l').and_then(|rest| rest.split_once('_'))
        && level.bytes().all(|byte| byte.is_ascii_digit())
    {
        return (format!("level_{what}"), Some(("level", level.to_owned())));
    }
    if let Some(reason) = figure.strip_prefix("delayed_").and_then(|r| r.strip_suffix("_millis")) {
        return ("delayed_millis".to_owned(), Some(("reason", reason.to_owned())));
    }
    for family in ["compactions", "delays", "stops"] {
        if let Some(reason) = figure.strip_prefix(family).and_then(|rest| rest.strip_prefix('_')) {
            return (family.to_owned(), Some(("reason", reason.to_owned())));
        }
    }
    (figure.to_owned(), None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Metrics;

    #[test]
    fn figures_become_gauges_and_those_of_one_kind_a_family() {
        let metrics = Metrics::new();
        let figures = BTreeMap::from([
            ("cache_blocks", 7.0),
            ("l0_tables", 3.0),
            ("l6_tables", 9.0),
            ("log_bytes", 5.0),
            ("compactions_level_zero", 2.0),
            ("delayed_debt_millis", 1.5),
            ("stops_memtables", 1.0),
        ]);
        let collector = EngineCollector::new(Box::new(move || figures.clone()));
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
    fn an_engine_without_figures_has_no_metrics() {
        let metrics = Metrics::new();
        let collector = EngineCollector::new(Box::new(BTreeMap::new));
        metrics.register(Box::new(collector)).expect("the names are free");
        assert!(!metrics.gather().iter().any(|family| family.name().starts_with("kvstore_engine")));
    }
}

//! Collectors for statistics that other components maintain.
//!
//! For example, the write-ahead log (`wal`) counts its own syncs because it does not depend on the
//! metrics library, and the server copies those counts into an `ExternalHistogram` before each
//! scrape. Labelled values ([`ExternalCounters`], [`ExternalGauges`]) are read through a callback.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto;

use super::metrics::{desc, family, labelled};

/// A histogram with power-of-two buckets, whose counts are set externally. Clones share the counts.
///
/// Bucket `n` counts the values above the previous bucket's bound, up to and including `2^n`.
/// Values above the last exported bound fall into `+Inf`. Values are integers in a small unit, such
/// as microseconds, while the bounds and the sum are exported in a larger unit, such as seconds.
#[derive(Clone)]
pub struct ExternalHistogram {
    desc: Desc,
    units_in_one: f64,
    bounded: usize,
    kept: Arc<Mutex<HistogramState>>,
}

#[derive(Default)]
struct HistogramState {
    buckets: Vec<u64>,
    sum: u64,
}

impl HistogramState {
    fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

impl ExternalHistogram {
    /// Creates an empty histogram. The `bounded` argument is the number of buckets besides `+Inf`.
    /// Recorded values are divided by `units_in_one` on export, for example by 1e6 to convert
    /// microseconds to seconds.
    pub(super) fn new(name_and_help: (&str, &str), units_in_one: f64, bounded: usize) -> Self {
        Self { desc: desc(name_and_help, &[]), units_in_one, bounded, kept: Arc::default() }
    }

    /// Replaces the histogram's counts, unless the new counts are older than the stored ones. A
    /// slow concurrent scrape can supply such stale counts, and Prometheus would interpret the
    /// decrease as a restart.
    pub fn set(&self, buckets: &[u64], sum: u64) {
        let mut kept = self.kept.lock();
        if buckets.iter().sum::<u64>() >= kept.count() {
            *kept = HistogramState { buckets: buckets.to_vec(), sum };
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus sums in f64")]
    fn to_proto(&self) -> proto::Histogram {
        let kept = self.kept.lock();
        let (mut bound, mut below) = (1.0, 0);
        let buckets = (0..self.bounded).map(|number| {
            below += kept.buckets.get(number).copied().unwrap_or_default();
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(bound / self.units_in_one);
            bucket.set_cumulative_count(below);
            bound *= 2.0;
            bucket
        });
        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(kept.count());
        histogram.set_sample_sum(kept.sum as f64 / self.units_in_one);
        histogram
    }
}

impl Collector for ExternalHistogram {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let mut metric = labelled(&[]);
        metric.set_histogram(self.to_proto());
        vec![family(&self.desc, proto::MetricType::HISTOGRAM, vec![metric])]
    }
}

/// A counter family with one label, read through a callback. The label values may change over time.
pub struct ExternalCounters<F> {
    desc: Desc,
    label: &'static str,
    read: F,
}

impl<F: Fn() -> Vec<(Arc<str>, u64)>> ExternalCounters<F> {
    /// Exports the label values and counts that `read` returns. The number of label values must be
    /// bounded.
    pub fn new(name_and_help: (&str, &str), label: &'static str, read: F) -> Self {
        Self { desc: desc(name_and_help, &[label]), label, read }
    }
}

impl<F: Fn() -> Vec<(Arc<str>, u64)> + Send + Sync> Collector for ExternalCounters<F> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus counts in f64")]
    fn collect(&self) -> Vec<proto::MetricFamily> {
        let counts = (self.read)().into_iter().map(|(value, count)| {
            let mut counter = proto::Counter::default();
            counter.set_value(count as f64);
            let mut metric = labelled(&[(self.label, &value)]);
            metric.set_counter(counter);
            metric
        });
        vec![family(&self.desc, proto::MetricType::COUNTER, counts.collect())]
    }
}

/// `N` gauge families with one label, read through a callback. The label values may change over
/// time.
pub struct ExternalGauges<F, const N: usize> {
    descs: [Desc; N],
    label: &'static str,
    read: F,
}

/// A label value, with an optional sample for each family.
type LabelValues<const N: usize> = (String, [Option<f64>; N]);

impl<F: Fn() -> Vec<LabelValues<N>>, const N: usize> ExternalGauges<F, N> {
    /// Exports the label values and samples that `read` returns. The number of label values must be
    /// bounded.
    pub fn new(names_and_help: [(&str, &str); N], label: &'static str, read: F) -> Self {
        Self { descs: names_and_help.map(|it| desc(it, &[label])), label, read }
    }
}

impl<F: Fn() -> Vec<LabelValues<N>> + Send + Sync, const N: usize> Collector
    for ExternalGauges<F, N>
{
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let rows = (self.read)();
        let families = self.descs.iter().enumerate().map(|(position, desc)| {
            let metrics = rows.iter().filter_map(|(value, samples)| {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(samples[position]?);
                let mut metric = labelled(&[(self.label, value)]);
                metric.set_gauge(gauge);
                Some(metric)
            });
            family(desc, proto::MetricType::GAUGE, metrics.collect())
        });
        families.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::ExternalGauges;
    use crate::telemetry::Metrics;

    #[test]
    fn labelled_gauges_omit_missing_values() {
        let metrics = Metrics::new();
        let rows =
            || vec![("7".to_owned(), [Some(1.5), None]), ("8".to_owned(), [Some(2.0), None])];
        let names = [("kvstore_a", "A gauge"), ("kvstore_b", "Another one")];
        metrics.register(Box::new(ExternalGauges::new(names, "x", rows))).expect("free names");
        let text = metrics.text(&|name: &str| names.iter().any(|(known, _)| *known == name));
        let expected = "# HELP kvstore_a A gauge\n# TYPE kvstore_a gauge\n\
                        kvstore_a{x=\"7\"} 1.5\nkvstore_a{x=\"8\"} 2\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn external_histogram_exports_the_latest_counts() {
        let metrics = Metrics::new();
        let name = "kvstore_wal_fsync_duration_seconds";
        let empty = metrics.text(&|known: &str| known == name);
        assert!(empty.contains(&format!("{name}_count 0\n")), "{empty}");

        let mut micros = [0; 32];
        (micros[0], micros[3], micros[26], micros[31]) = (1, 2, 3, 4);
        let shown = metrics.wal_fsync.clone();
        metrics.on_scrape(Box::new(move || shown.set(&micros, 2_500_000)));
        let text = metrics.text(&|known: &str| known == name);
        for line in [
            format!("# TYPE {name} histogram"),
            format!("{name}_bucket{{le=\"0.000001\"}} 1"),
            format!("{name}_bucket{{le=\"0.000004\"}} 1"),
            format!("{name}_bucket{{le=\"0.000008\"}} 3"),
            format!("{name}_bucket{{le=\"33.554432\"}} 3"),
            format!("{name}_bucket{{le=\"67.108864\"}} 6"),
            format!("{name}_bucket{{le=\"+Inf\"}} 10"),
            format!("{name}_sum 2.5"),
            format!("{name}_count 10"),
        ] {
            assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn group_size_buckets_are_cumulative_and_ignore_stale_counts() {
        let metrics = Metrics::new();
        metrics.wal_group_size.set(&[5, 0, 1], 9);
        // Set stale counts, as a slower concurrent scrape would.
        metrics.wal_group_size.set(&[5], 5);
        let text = metrics.text(&|known: &str| known == "kvstore_wal_group_size");
        for line in [
            "kvstore_wal_group_size_bucket{le=\"1\"} 5",
            "kvstore_wal_group_size_bucket{le=\"2\"} 5",
            "kvstore_wal_group_size_bucket{le=\"4\"} 6",
            "kvstore_wal_group_size_bucket{le=\"2048\"} 6",
            "kvstore_wal_group_size_bucket{le=\"+Inf\"} 6",
            "kvstore_wal_group_size_sum 9",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
        }
    }
}

//! Builds one page of metrics in Prometheus' text format.

use std::collections::BTreeMap;

use prometheus::TextEncoder;
use prometheus::proto::{Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

/// The name and the description of a metric.
pub(super) type Definition = (&'static str, &'static str);

type Labels<'a> = &'a [(&'a str, &'a str)];

/// The series of one scrape, by metric name.
#[derive(Default)]
pub(super) struct Page(BTreeMap<String, MetricFamily>);

#[expect(clippy::cast_precision_loss, reason = "Prometheus counts in f64")]
impl Page {
    pub(super) fn gauge(&mut self, definition: Definition, labels: Labels<'_>, value: u64) {
        let mut gauge = Gauge::default();
        gauge.set_value(value as f64);
        self.series(definition, MetricType::GAUGE, labels).set_gauge(gauge);
    }

    pub(super) fn counter(&mut self, definition: Definition, labels: Labels<'_>, value: u64) {
        let mut counter = Counter::default();
        counter.set_value(value as f64);
        self.series(definition, MetricType::COUNTER, labels).set_counter(counter);
    }

    pub(super) fn histogram(
        &mut self,
        definition: Definition,
        labels: Labels<'_>,
        value: Histogram,
    ) {
        self.series(definition, MetricType::HISTOGRAM, labels).set_histogram(value);
    }

    /// Adds a metric that a registry has gathered.
    pub(super) fn insert(&mut self, family: MetricFamily) {
        self.0.insert(family.name().to_owned(), family);
    }

    pub(super) fn into_text(self) -> String {
        let families: Vec<_> = self.0.into_values().collect();
        TextEncoder::new()
            .encode_to_string(&families)
            .expect("every metric has a name and a series")
    }

    fn series(
        &mut self,
        (name, help): Definition,
        kind: MetricType,
        labels: Labels<'_>,
    ) -> &mut Metric {
        let family = self.0.entry(name.to_owned()).or_insert_with(|| {
            let mut family = MetricFamily::default();
            family.set_name(name.to_owned());
            family.set_help(help.to_owned());
            family.set_field_type(kind);
            family
        });

        let pair = |&(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value.to_owned());
            pair
        };
        family.mut_metric().push(Metric::from_label(labels.iter().map(pair).collect()));
        family.mut_metric().last_mut().expect("a series was just added")
    }
}

//! Shorthands that create and register metrics whose names are constants.

use prometheus::core::Collector;
use prometheus::{IntGauge, IntGaugeVec, Opts};

use super::Metrics;

/// Why creating or registering such a metric cannot fail.
pub const VALID_NAME: &str = "metric names are valid and unique";

/// Registers `collector`.
pub fn register(metrics: &Metrics, collector: impl Collector + 'static) {
    metrics.register(Box::new(collector)).expect(VALID_NAME);
}

/// Creates and registers a gauge.
pub fn int_gauge(metrics: &Metrics, name: &str, help: &str) -> IntGauge {
    let gauge = IntGauge::new(name, help).expect(VALID_NAME);
    register(metrics, gauge.clone());
    gauge
}

/// Creates and registers a gauge with labels.
pub fn int_gauges(metrics: &Metrics, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    let gauges = IntGaugeVec::new(Opts::new(name, help), labels).expect(VALID_NAME);
    register(metrics, gauges.clone());
    gauges
}

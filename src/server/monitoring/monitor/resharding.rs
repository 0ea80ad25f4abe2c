//! Exports the state of a resharding as metrics.

use std::sync::Arc;

use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::{int_gauge, register};
use parking_lot::Mutex;
use prometheus::IntCounter;

use crate::monitoring::Components;

pub(super) fn expose(components: Arc<Components>, metrics: &Metrics) {
    let help = "1 while a resharding runs, otherwise 0";
    let running = int_gauge(metrics, "kvstore_resharding_running", help);

    let help = "Time since a stalled resharding last made net progress; 0 unless it is stalled";
    let stalled = int_gauge(metrics, "kvstore_resharding_stalled_seconds", help);

    let help = "Bytes of rows that this node has sent to the new shards of reshardings";
    let copied = IntCounter::new("kvstore_resharding_copied_bytes_total", help)
        .expect("the metric name is valid");
    register(metrics, copied.clone());
    // Concurrent scrapes must not add the same difference twice.
    let copied = Mutex::new(copied);

    metrics.on_scrape(Box::new(move || {
        let Some(node) = components.node() else { return };
        running.set(node.meta().state().is_some_and(|state| state.is_splitting()).into());
        stalled.set(node.resharding_stall().map_or(0, |it| it.duration.as_secs().cast_signed()));

        let copied = copied.lock();
        copied.inc_by(node.resharding_sent_bytes().saturating_sub(copied.get()));
    }));
}

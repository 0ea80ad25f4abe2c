//! Exports this node's health report and cordon as metrics.

use std::sync::Arc;

use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::{int_gauge, int_gauges, register};
use kvstore_db::raft::health::Degradation;
use prometheus::{GaugeVec, Opts};

use crate::monitoring::Components;

pub(super) fn expose(components: Arc<Components>, metrics: &Metrics) {
    let help = "1 while this node is degraded relative to its peers, otherwise 0, by reason";
    let degraded = int_gauges(metrics, "kvstore_node_degraded", help, &["reason"]);

    let help = "1 while this node is cordoned, otherwise 0";
    let cordoned = int_gauge(metrics, "kvstore_node_cordoned", help);

    let help = "The delays that this node compares with its peers, by kind: sync, apply or scheduling; 0 on a standalone node";
    let delays = GaugeVec::new(Opts::new("kvstore_node_delay_seconds", help), &["kind"])
        .expect("the metric name is valid");
    register(metrics, delays.clone());

    metrics.on_scrape(Box::new(move || {
        let Some(node) = components.node() else { return };
        let state = node.meta().state();
        cordoned.set(state.is_some_and(|state| state.is_cordoned(node.name())).into());

        let health = node.health_of(node.name()).unwrap_or_default();
        for reason in Degradation::ALL {
            let is_cause = health.degradation == Some(reason);
            degraded.with_label_values(&[reason.name()]).set(is_cause.into());
        }
        for (kind, delay) in [
            ("sync", health.sample.sync_latency),
            ("apply", health.sample.apply_delay),
            ("scheduling", health.sample.scheduling_delay),
        ] {
            delays.with_label_values(&[kind]).set(delay.as_secs_f64());
        }
    }));
}

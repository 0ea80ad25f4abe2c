//! Exports the numbers of filling and full tenants. No metric names a tenant, because there may be
//! millions, and observers may not read keys.

use std::sync::Arc;

use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::int_gauge;

use crate::monitoring::Components;

pub(super) fn expose(components: Arc<Components>, metrics: &Metrics) {
    let help = "Tenants that use at least 80 % of a quota; 0 unless this node leads the meta group";
    let filling = int_gauge(metrics, "kvstore_quota_filling_tenants", help);

    let help = "Tenants that have reached a quota; 0 unless this node leads the meta group";
    let full = int_gauge(metrics, "kvstore_quota_full_tenants", help);

    metrics.on_scrape(Box::new(move || {
        let Some(node) = components.node() else { return };
        let counts = node.tenant_counts();
        filling.set(counts.filling.cast_signed());
        full.set(counts.full.cast_signed());
    }));
}

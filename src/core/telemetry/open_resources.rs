//! Metrics of the connections, streams and watches that are open on a node, tracked by RAII guards.

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Registry};

use super::metrics::{counter, gauges, register};

/// Metrics of open connections, streams and watches. Clones share the same metrics.
#[derive(Clone)]
pub struct OpenResources {
    connections: IntGaugeVec,
    streams: IntGaugeVec,
    watchers: IntGauge,
    /// Change events sent to watchers.
    pub watch_events: IntCounter,
    /// Watchers that fell behind and had to reload the current state.
    pub watch_resets: IntCounter,
}

/// Counts a resource as open until the guard is dropped.
pub struct OpenResourceGuard(IntGauge);

impl OpenResourceGuard {
    fn new(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for OpenResourceGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl OpenResources {
    /// Creates all metrics at zero.
    pub(super) fn new(registry: &Registry) -> Self {
        let help = "Open client and peer connections, by whether they use TLS";
        let connections = gauges(registry, "kvstore_connections", help, "tls");
        let help = "Open session, scan and watch streams, by transport";
        let streams = gauges(registry, "kvstore_streams", help, "transport");
        for transport in ["grpc", "rest"] {
            streams.with_label_values(&[transport]);
        }
        let help = "Watch and poll calls that are waiting for changes";
        let watchers = IntGauge::new("kvstore_watchers", help).expect("the name is valid");
        register(registry, &watchers);
        let help = "Change events sent to watchers";
        let watch_events = counter(registry, "kvstore_watch_events_total", help);
        let help = "Watchers that fell too far behind and had to reload the current state";
        let watch_resets = counter(registry, "kvstore_watch_resets_total", help);
        Self { connections, streams, watchers, watch_events, watch_resets }
    }

    /// Counts a connection.
    pub fn connection(&self, has_tls: bool) -> OpenResourceGuard {
        let tls = if has_tls { "yes" } else { "no" };
        OpenResourceGuard::new(self.connections.with_label_values(&[tls]))
    }

    /// Counts a session, scan or watch over `transport`: `grpc`, `rest`.
    pub fn stream(&self, transport: &'static str) -> OpenResourceGuard {
        OpenResourceGuard::new(self.streams.with_label_values(&[transport]))
    }

    /// Counts a watcher.
    pub fn watcher(&self) -> OpenResourceGuard {
        OpenResourceGuard::new(self.watchers.clone())
    }
}

#[cfg(test)]
mod tests {
    use crate::telemetry::Metrics;

    #[test]
    fn resource_is_counted_until_its_guard_is_dropped() {
        let metrics = Metrics::new();
        let read = || metrics.text(&|name: &str| name == "kvstore_streams");
        let watch = metrics.held.stream("rest");
        let session = metrics.held.stream("grpc");
        assert!(read().contains("kvstore_streams{transport=\"rest\"} 1\n"), "{}", read());
        drop((watch, session));
        for line in ["{transport=\"grpc\"} 0\n", "{transport=\"rest\"} 0\n"] {
            assert!(read().contains(line), "{}", read());
        }
    }
}

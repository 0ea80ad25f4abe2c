//! Exports the node's state, and its use of memory, disk and network, as Prometheus metrics.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kvstore_api::InFlight;
use kvstore_config::Config;
use kvstore_core::access::Access;
use kvstore_core::telemetry::registration::{int_gauge, int_gauges};
use kvstore_core::telemetry::{EngineCollector, ExternalCounters, Health, Metrics, Status};
use kvstore_db::raft::Replica;
use kvstore_storage::util::fs::visit_usage;
use kvstore_storage::wal;
use parking_lot::Mutex;

use crate::monitoring::Components;

/// Registers scrape callbacks that copy statistics from other components into metrics.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the statistics are non-negative byte counts"
)]
pub fn watch(
    metrics: &Arc<Metrics>,
    health: &Arc<Health>,
    components: &Arc<Components>,
    in_flight: &Arc<InFlight>,
    config: &Config,
) {
    let is_open = !config.server.address.is_loopback() && !config.security.keeps_out();
    watch_node_state(metrics, health, components, is_open);

    let environment = Arc::clone(&components.environment);
    let requests = metrics.inflight_requests.clone();
    let bytes = metrics.inflight_bytes.clone();
    let cache = metrics.memory_usage("cache");
    let memtable = metrics.memory_usage("memtable");
    let disk = ["log", "snapshots", "tables"].map(|kind| (kind, metrics.disk_usage(kind)));
    let data = components.data.clone();
    let fsync = metrics.wal_fsync.clone();
    let group = metrics.wal_group_size.clone();
    let in_flight = Arc::clone(in_flight);
    let source = Arc::clone(components);
    let messages = metrics.peer_sent("messages");
    let files = metrics.peer_sent("files");
    let counting = Mutex::new(());
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);

    metrics.on_scrape(Box::new(move || {
        let status = environment.status();
        let part = |name: &str| status.figures.get(name).map_or(0, |&figure| figure as u64);
        let memtable_bytes = part("memtable_bytes");
        memtable.set(gauge(memtable_bytes));
        cache.set(gauge(status.memory_bytes.saturating_sub(memtable_bytes)));

        let usage = data.as_deref().map_or_default(disk_usage_by_kind);
        for (kind, gauge_of_kind) in &disk {
            gauge_of_kind.set(gauge(usage.get(kind).copied().unwrap_or_default()));
        }

        requests.set(gauge(in_flight.requests() as u64));
        bytes.set(gauge(in_flight.bytes() as u64));
        {
            let _one_at_a_time = counting.lock();
            let sent = source.sent();
            messages.inc_by(sent.messages().saturating_sub(messages.get()));
            files.inc_by(sent.files().saturating_sub(files.get()));
        }

        let counts = source.log().counts;
        fsync.set(&counts.sync_micros.buckets, counts.sync_micros.sum);
        group.set(&counts.sync_group.buckets, counts.sync_group.sum);
    }));

    let environment = Arc::clone(&components.environment);
    let source = Arc::clone(components);
    let figures = EngineCollector::new(Box::new(move || {
        let mut figures = environment.status().figures;
        if !figures.is_empty() {
            figures.extend(log_stats(&source.log()));
        }
        figures
    }));
    metrics.register(Box::new(figures)).expect("metric names are valid and unique");
}

/// Exports request counts per user. A node with security disabled does not count requests by user.
pub fn watch_users(metrics: &Metrics, access: Arc<Access>) {
    let help = "Authorized requests and session operations, by user";
    let calls =
        ExternalCounters::new(("kvstore_calls_total", help), "user", move || access.calls());
    metrics.register(Box::new(calls)).expect("metric names are valid and unique");
}

/// Returns statistics of the write-ahead log that all Raft groups and engines share.
#[expect(clippy::cast_precision_loss, reason = "metrics need not be exact")]
fn log_stats(log: &wal::Status) -> [(&'static str, f64); 5] {
    [
        ("log_segments", log.segments as f64),
        ("log_bytes", log.disk_bytes as f64),
        ("log_records", log.counts.records as f64),
        ("log_syncs", log.counts.sync_micros.count() as f64),
        ("log_sync_micros", log.counts.sync_micros.sum as f64),
    ]
}

/// Returns the disk usage of a data directory in bytes, by file kind. Performs blocking I/O.
fn disk_usage_by_kind(data: &Path) -> BTreeMap<&'static str, u64> {
    let mut usage = BTreeMap::new();
    visit_usage(data, &mut |path, bytes| {
        let kind = if path.starts_with("raft") || path.starts_with("lsm/wal") {
            "log"
        } else if path.starts_with("snapshots") {
            "snapshots"
        } else {
            "tables"
        };
        *usage.entry(kind).or_default() += bytes;
    });
    usage
}

/// Registers the gauges for unauthenticated access, readiness, shard states and backups.
fn watch_node_state(
    metrics: &Arc<Metrics>,
    health: &Arc<Health>,
    components: &Arc<Components>,
    is_open: bool,
) {
    let help = "1 if this node is ready to serve requests, otherwise 0";
    let ready = int_gauge(metrics, "kvstore_ready", help);
    let help = "1 if other machines can access this node without credentials, otherwise 0";
    int_gauge(metrics, "kvstore_open", help).set(is_open.into());
    let help = "Shards on this node by state; at_risk, moving and asleep (quiesced) overlap with the other states";
    let shards = int_gauges(metrics, "kvstore_shards", help, &["state"]);
    let help = "Like kvstore_shards, for the shards that this node leads, so that a sum over all nodes counts each shard once";
    let led_shards = int_gauges(metrics, "kvstore_led_shards", help, &["state"]);

    let help = "Start time of the latest scheduled backup, in seconds since 1970";
    let backup = int_gauge(metrics, "kvstore_backup_timestamp_seconds", help);
    let help = "1 if the last scheduled backup failed, otherwise 0";
    let backup_failed = int_gauge(metrics, "kvstore_backup_failed", help);

    let health = Arc::downgrade(health);
    let source = Arc::clone(components);
    metrics.on_scrape(Box::new(move || {
        let is_ready = health.upgrade().is_some_and(|health| health.readiness() == Status::Up);
        ready.set(is_ready.into());

        let backups = source.backups().unwrap_or_default();
        backup.set(i64::try_from(backups.made_ms / 1_000).unwrap_or(i64::MAX));
        backup_failed.set(backups.trouble.is_some().into());

        let all = source.shards_by_state(|_| true);
        let led = source.shards_by_state(Replica::is_leader);
        for (gauges, counts) in [(&shards, all), (&led_shards, led)] {
            for (state, count) in counts {
                gauges.with_label_values(&[state]).set(i64::try_from(count).unwrap_or(i64::MAX));
            }
        }
    }));
}

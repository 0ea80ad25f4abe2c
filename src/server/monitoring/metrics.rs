//! Exports statistics about shards, peers, caches and backups as Prometheus metrics.

use std::sync::Arc;

use kvstore_core::cluster::{BackupPlan, ShardGroups};
use kvstore_core::telemetry::registration::{VALID_NAME, int_gauge, register};
use kvstore_core::telemetry::{ExternalCounters, ExternalGauges, Health, Metrics, Status};
use kvstore_core::types::ShardId;
use kvstore_db::raft;
use kvstore_net::peers::SentBytes;
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem};
use parking_lot::Mutex;
use prometheus::{Gauge, IntCounter, IntGauge, Opts};

use crate::monitoring::Components;

/// Per-shard metrics are omitted for a layout with more shards than this.
const LABELLED_SHARDS_MAX: u32 = 256;

/// The metrics of each shard.
const OF_SHARD: [(&str, &str); 4] = [
    ("kvstore_raft_term", "Current Raft term of a shard"),
    (
        "kvstore_raft_applied_index",
        "Index of the last log entry of a shard that this node has applied",
    ),
    ("kvstore_raft_is_leader", "1 if this node leads a shard, otherwise 0"),
    (
        "kvstore_raft_lag_entries",
        "Log entries by which the slowest replica lags; reported by the leader",
    ),
];

/// Registers the metrics of the node's components.
pub fn watch(metrics: &Arc<Metrics>, health: &Arc<Health>, components: &Arc<Components>) {
    let build = Opts::new("kvstore_build_info", "Version and commit of the binary; always 1")
        .const_label("version", env!("CARGO_PKG_VERSION"))
        .const_label("commit", crate::monitoring::build_stamp::current().commit);
    let build = IntGauge::with_opts(build).expect(VALID_NAME);
    build.set(1);
    register(metrics, build);
    components.replica_metrics.register(metrics).expect(VALID_NAME);

    let source = Arc::clone(components);
    let shards = ExternalGauges::new(OF_SHARD, "shard", move || {
        let Some(node) = source.node() else { return Vec::new() };
        let Some(state) = node.meta().state() else { return Vec::new() };

        let series = node.replicas().into_iter().filter_map(|replica| {
            let id = ShardId(replica.group().0);
            let label = shard_label(id, state.current_groups(), state.next_groups())?;
            Some((label, shard_metrics(&replica.status())))
        });
        series.collect()
    });
    register(metrics, shards);

    let source = Arc::clone(components);
    let help = "Minimum round-trip time to a peer over the last few seconds";
    let peers = ExternalGauges::new([("kvstore_peer_rtt_seconds", help)], "peer", move || {
        let trips = source.round_trips().into_iter();
        trips.map(|(node, time)| (node.0, [Some(time.as_secs_f64())])).collect()
    });
    register(metrics, peers);

    let source = Arc::clone(components);
    let help = "Time by which the clock of another node is ahead of this node's";
    let clocks =
        ExternalGauges::new([("kvstore_peer_clock_offset_seconds", help)], "peer", move || {
            let offsets = source.clock_offsets().into_iter();
            offsets.map(|(node, seconds)| (node.0, [Some(seconds)])).collect()
        });
    register(metrics, clocks);

    let environment = Arc::clone(&components.environment);
    let help = "Estimated block cache lookups";
    let cache = ("kvstore_cache_lookups_total", help);
    register(
        metrics,
        ExternalCounters::new(cache, "result", move || {
            let figures = environment.status().figures;
            let result = |(figure, result): (&str, &str)| {
                Some((Arc::from(result), to_count(*figures.get(figure)?)))
            };
            [("cache_hits", "hit"), ("cache_misses", "miss")]
                .into_iter()
                .filter_map(result)
                .collect()
        }),
    );

    watch_state(metrics, health, components);
    watch_backups(metrics, components);
    watch_checks(metrics, components);
    watch_retired_logs(metrics, components);
    watch_peer_traffic(metrics, components);
}

/// Exports the message counts of the connections that this node opened, so that the sum over all
/// nodes counts each message once.
fn watch_peer_traffic(metrics: &Metrics, components: &Arc<Components>) {
    let export = |name, help, read: fn(&SentBytes) -> [u64; 2]| {
        let source = Arc::clone(components);
        let counters = ExternalCounters::new((name, help), "kind", move || {
            let [requests, responses] = read(source.sent());
            vec![(Arc::from("request"), requests), (Arc::from("response"), responses)]
        });
        register(metrics, counters);
    };
    let help = "Requests sent to other nodes, and responses received from them";
    export("kvstore_peer_messages_total", help, SentBytes::message_counts);
    let help = "Batches of peer requests sent and responses received; a batch is one socket write";
    export("kvstore_peer_batches_total", help, SentBytes::batch_counts);
}

/// Exports the time since which every Raft group has passed a consistency check.
fn watch_checks(metrics: &Metrics, components: &Arc<Components>) {
    let help = "Time since which every shard has passed a consistency check, in seconds since 1970";
    let passed = int_gauge(metrics, "kvstore_check_last_success_timestamp_seconds", help);
    let source = Arc::clone(components);
    metrics.on_scrape(Box::new(move || {
        let state = source.node().and_then(|node| node.meta().state());
        let seconds = state.map_or(0, |state| state.all_checked_since_ms() / 1_000);
        passed.set(i64::try_from(seconds).unwrap_or(i64::MAX));
    }));
}

fn watch_retired_logs(metrics: &Metrics, components: &Arc<Components>) {
    let help = "Bytes of change logs that this node retains from before a resharding";
    let retained = int_gauge(metrics, "kvstore_retired_log_bytes", help);
    let source = Arc::clone(components);
    metrics.on_scrape(Box::new(move || {
        let bytes = source.node().map_or(0, |node| node.retired_log_bytes());
        retained.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }));
}

/// Registers the gauges for writability and free disk space.
fn watch_state(metrics: &Metrics, health: &Arc<Health>, components: &Arc<Components>) {
    let help = "1 if this node accepts writes, otherwise 0";
    let writable = int_gauge(metrics, "kvstore_writable", help);
    let environment = Arc::clone(&components.environment);
    let health = Arc::downgrade(health);
    metrics.on_scrape(Box::new(move || {
        let is_up = || health.upgrade().is_some_and(|it| it.overall().status == Status::Up);
        writable.set((environment.status().writable && is_up()).into());
    }));

    if let Some(data) = components.data.clone() {
        let help = "Bytes that are free on the disk of the data directory";
        let free = int_gauge(metrics, "kvstore_disk_free_bytes", help);
        metrics.on_scrape(Box::new(move || {
            if let Ok(space) = RealFileSystem.space(&data) {
                free.set(i64::try_from(space.available).unwrap_or(i64::MAX));
            }
        }));
    }
}

/// Registers the metrics of scheduled backups, which all nodes report alike, and of restore points.
#[expect(clippy::cast_precision_loss, reason = "Prometheus counts in f64")]
fn watch_backups(metrics: &Metrics, components: &Arc<Components>) {
    let gauge = |name, help| {
        let gauge = Gauge::new(name, help).expect(VALID_NAME);
        register(metrics, gauge.clone());
        gauge
    };
    let help = "Completion time of the latest scheduled backup, in seconds since 1970";
    let ended = gauge("kvstore_backup_last_success_timestamp_seconds", help);
    let help = "Duration of the latest scheduled backup";
    let took = gauge("kvstore_backup_duration_seconds", help);
    let help = "Bytes that the latest scheduled backup added to the backup target";
    let added = gauge("kvstore_backup_added_bytes", help);
    let help = "Time since the newest restore point last had all changes; 0 on nodes that do not write the points";
    let point_age = gauge("kvstore_backup_point_age_seconds", help);
    let help = "Failed scheduled backups";
    let failures = IntCounter::new("kvstore_backup_failures_total", help).expect(VALID_NAME);
    register(metrics, failures.clone());

    let source = Arc::clone(components);
    let counting = Mutex::new(());
    metrics.on_scrape(Box::new(move || {
        let known = source.backups().unwrap_or_default();
        let BackupPlan { made_ms, took_ms, added_bytes, .. } = known;
        ended.set(made_ms.saturating_add(took_ms) as f64 / 1e3);
        took.set(took_ms as f64 / 1e3);
        added.set(added_bytes as f64);
        point_age.set(source.agent.restore_point_age().unwrap_or_default().as_secs_f64());

        let _one_at_a_time = counting.lock();
        failures.inc_by(known.failures.saturating_sub(failures.get()));
    }));
}

/// Converts an engine counter to an integer.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counts are whole numbers, and not negative"
)]
fn to_count(figure: f64) -> u64 {
    figure as u64
}

/// Returns a shard's position, with the prefix `next-` for a target of a resharding. Group ids would
/// create new series with each resharding. Generation 0 keeps its ids, on which the queries of existing
/// dashboards rely. A retired shard has no label.
fn shard_label(id: ShardId, current: ShardGroups, next: Option<ShardGroups>) -> Option<String> {
    let (prefix, groups) = if current.contains(id) { ("", current) } else { ("next-", next?) };
    let position = groups.position(id)?;
    let label = if id.generation() == 0 { id.0.to_string() } else { format!("{prefix}{position}") };
    (groups.layout.shards <= LABELLED_SHARDS_MAX).then_some(label)
}

/// Returns a shard's metric values, in the order of [`OF_SHARD`].
#[expect(clippy::cast_precision_loss, reason = "Prometheus counts in f64")]
fn shard_metrics(status: &raft::Status) -> [Option<f64>; OF_SHARD.len()] {
    let leads = status.leads && status.leader.is_some();
    // If a replica has not responded to the leader yet, assume that it has no log entries.
    let lag = status.lag.values().map(|lag| lag.unwrap_or(status.last_index)).max();
    [
        Some(status.term as f64),
        Some(status.applied_index as f64),
        Some(f64::from(u8::from(leads))),
        leads.then(|| lag.unwrap_or_default() as f64),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kvstore_core::cluster::{NodeName, ShardLayout};
    use kvstore_db::raft::types::GroupId;

    use super::*;

    #[test]
    fn sources_and_targets_have_distinct_labels() {
        let groups = |first, shards| ShardGroups { first, layout: ShardLayout::ungrouped(shards) };
        let label = |id, next| shard_label(ShardId(id), groups(16, 1), next).unwrap_or_default();

        assert_eq!(label(16, Some(groups(10_000, 4))), "16");
        assert_eq!(label(3, Some(groups(0, 4))), "3");
        assert_eq!(shard_label(ShardId(10_003), groups(10_000, 4), None).as_deref(), Some("3"));
        assert_eq!(label(10_000, Some(groups(10_000, 4))), "next-0");
        assert_eq!(label(10_000, Some(groups(10_000, 257))), "");
        assert_eq!(label(10_000, None), "");
    }

    #[test]
    fn only_the_leader_reports_replication_lag() {
        let status = |leads, lag: &[Option<u64>]| raft::Status {
            group: GroupId(7),
            leader: Some(NodeName::from("n1")),
            leads,
            term: 3,
            lag: (2..).zip(lag.iter().copied()).collect::<BTreeMap<_, _>>(),
            last_index: 90,
            applied_index: 80,
            ..raft::Status::default()
        };
        let figures = |leads, lag: &[Option<u64>]| shard_metrics(&status(leads, lag));
        assert_eq!(figures(true, &[]), [Some(3.0), Some(80.0), Some(1.0), Some(0.0)]);
        assert_eq!(figures(true, &[Some(2), Some(5)])[3], Some(5.0));
        assert_eq!(figures(true, &[Some(2), None])[3], Some(90.0), "no response yet");
        assert_eq!(figures(false, &[]), [Some(3.0), Some(80.0), Some(0.0), None]);
    }
}
